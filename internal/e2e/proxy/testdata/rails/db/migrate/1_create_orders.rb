class CreateOrders < ActiveRecord::Migration[6.1]
  def change
    create_table :orders do |t|
      t.text :item
      t.interval :delivery
      t.timestamps
    end
  end
end
