package ops

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/manualtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// project is an application's directory, with the login in libpq's variables.
type project struct {
	t   *testing.T
	dir string
	env []string
}

// newProject has the extension pgrowlocks, which is not trusted, as after --extension.
func newProject(t *testing.T, files map[string]string) (project, *clustertest.Node) {
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}})
	n := c.Primary()
	n.Exec("template1", "CREATE EXTENSION pgrowlocks SCHEMA public")
	a := changeApps(t, n, "database", "create", "shop")
	p := project{t, t.TempDir(), []string{"PATH=/usr/bin:/bin", "HOME=" + t.TempDir(), "LANG=C.UTF-8",
		"PGHOST=" + n.Host, fmt.Sprint("PGPORT=", c.Port), "PGUSER=" + a.Login, "PGPASSWORD=" + a.Password}}
	for name, text := range files {
		p.write(name, text)
	}
	return p, n
}

func (p project) write(name, text string) {
	p.t.Helper()
	file := filepath.Join(p.dir, name)
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		p.t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		p.t.Fatal(err)
	}
}

func (p project) run(script, want string) {
	p.t.Helper()
	cmd := exec.CommandContext(p.t.Context(), "sh", "-ec", script)
	cmd.Dir, cmd.Env = p.dir, p.env
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), want) {
		p.t.Fatalf("%s: %v; want %q in\n%s", script, err, want, out)
	}
}

func TestDjangoMigratesAndTests(t *testing.T) {
	testenv.SkipUnlessLong(t)
	if exec.Command("/usr/bin/python3", "-c", "import django, psycopg2").Run() != nil {
		testenv.SkipMissing(t, "python3-django", "run `make deps-long`")
	}
	p, _ := newProject(t, map[string]string{
		"settings.py": `SECRET_KEY = "test-only"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "shop"}}`,
		"shop/__init__.py": "", "shop/models.py": "", "shop/migrations/__init__.py": "",
		"shop/migrations/0001_initial.py": `from django.contrib.postgres.operations import CreateExtension, TrigramExtension
from django.db import migrations
class Migration(migrations.Migration):
    operations = [CreateExtension("pgrowlocks"), TrigramExtension()]`,
		"shop/tests.py": `from django.contrib.auth.models import User
from django.test import TestCase
class Names(TestCase):
    def test_order(self):
        for name in "Zoe", "adam", "Bob":
            User.objects.create(username=name)
        self.assertEqual([u.username for u in User.objects.order_by("username")], ["adam", "Bob", "Zoe"])`,
	})
	p.run("/usr/bin/python3 -m django migrate --settings settings", "shop.0001_initial... OK")
	p.run("/usr/bin/python3 -m django test --settings settings", "Ran 1 test")
}

// railsDatabases has the four databases of Rails 8.
const railsDatabases = `production:
  primary: {adapter: postgresql, encoding: unicode, database: shop, migrations_paths: db/primary_migrate}
  cache: {adapter: postgresql, encoding: unicode, database: shop_cache, migrations_paths: db/cache_migrate}
  queue: {adapter: postgresql, encoding: unicode, database: shop_queue, migrations_paths: db/queue_migrate}
  cable: {adapter: postgresql, encoding: unicode, database: shop_cable, migrations_paths: db/cable_migrate}
test: {adapter: postgresql, encoding: unicode, database: shop_test, migrations_paths: db/primary_migrate}
`

const railsTestHelper = `ENV["RAILS_ENV"] = "test"
require_relative "../config/environment"
require "rails/test_help"
ActiveSupport::TestCase.fixtures :all
`

func TestRailsMigratesAndTests(t *testing.T) {
	testenv.SkipUnlessLong(t)
	if exec.Command("/usr/bin/ruby", "-rrails", "-ractive_record", "-rpg", "-e", "").Run() != nil {
		testenv.SkipMissing(t, "ruby-railties", "run `make deps-long`")
	}
	p, n := newProject(t, map[string]string{
		"bin/rails":             `require "logger"; require "pathname"; APP_PATH = File.expand_path("../config/application", __dir__); require "rails/commands"`,
		"Rakefile":              `require_relative "config/application"; Rails.application.load_tasks`,
		"config.ru":             "",
		"config/database.yml":   railsDatabases,
		"config/environment.rb": `require_relative "application"; Rails.application.initialize!`,
		"config/application.rb": `require "logger"; require "rails"; require "active_record/railtie"; require "rails/test_unit/railtie"
class Shop < Rails::Application
  config.load_defaults Rails::VERSION::STRING.to_f
  config.eager_load = false
  config.secret_key_base = "test-only"
  config.active_record.verify_foreign_keys_for_fixtures = false if Rails::VERSION::MAJOR >= 7
end`,
		"db/primary_migrate/1_create_users.rb": `class CreateUsers < ActiveRecord::Migration[6.1]
  def change
    enable_extension "pgrowlocks"
    create_table(:users) { |t| t.string :name }
    create_table(:orders) { |t| t.references :user, foreign_key: true }
  end
end`,
		"app/models/user.rb":      "class User < ActiveRecord::Base; end",
		"app/models/order.rb":     "class Order < ActiveRecord::Base; belongs_to :user; end",
		"test/fixtures/users.yml": "one: {name: Zoe}\ntwo: {name: adam}\nthree: {name: Bob}",
		"test/test_helper.rb":     railsTestHelper,
		"test/user_test.rb": `require "test_helper"
class UserTest < ActiveSupport::TestCase
  test("order") { assert_equal %w[adam Bob Zoe], User.order(:name).pluck(:name) }
end`,
	})
	const passed = "1 runs, 1 assertions, 0 failures, 0 errors"
	p.run("RAILS_ENV=production ruby bin/rails db:prepare", "shop_cable")
	p.run("RAILS_ENV=test ruby bin/rails db:prepare; ruby bin/rails test", passed)

	page := manualtest.Read(t, "reference/databases.md")
	p.write("test/fixtures/orders.yml", "one: {user: one}")
	p.run("! ruby bin/rails test", "was not able to disable referential integrity")
	n.Exec("postgres", page.Span("GRANT SET ON PARAMETER session_replication_role TO shop"))
	p.write("test/test_helper.rb", railsTestHelper+page.Block("disable_referential_integrity").Text)
	p.run("ruby bin/rails test; ruby bin/rails test", passed)
}
