# driver.rb DB: runs each line of its input as SQL, and prints "ok" or the error.
require "sqlite3"

$stdout.sync = true
db = SQLite3::Database.new(ARGV[0])
$stdin.each_line(chomp: true) do |line|
  db.execute_batch(line)
  puts "ok"
rescue SQLite3::Exception => error
  puts error.message
end
