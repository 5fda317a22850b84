require "rails"
require "active_record/railtie"
require "action_controller/railtie"

class Shop < Rails::Application
  config.root = File.expand_path("..", __dir__)
  config.eager_load = false
  config.cache_classes = true
  config.secret_key_base = "test-only"
  config.active_record.dump_schema_after_migration = false
  routes.append { post "/order" => "orders#create" }
end
