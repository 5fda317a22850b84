require_relative "application"
Rails.application.initialize!

class Order < ActiveRecord::Base
  attribute :delivery, :interval
end

class OrdersController < ActionController::API
  def create
    placed = Order.create!(item: params[:item], delivery: 2.days)
    stored = Order.find(placed.id)
    timeout = Order.connection.select_value("SHOW statement_timeout")
    render plain: [stored.item, stored.delivery.inspect, timeout].join(",")
  end
end
