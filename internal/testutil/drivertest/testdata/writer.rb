require "pg"

dsn, first, clients, pause = ARGV[0], *ARGV[1..].map(&:to_i)
$stdout.sync = true
clients.times.map do |n|
  Thread.new do
    conn = nil
    (first + n * 1_000_000 + 1..).each do |row|
      begin
        conn ||= PG.connect(dsn)
        conn.transaction { conn.exec_params("INSERT INTO public.written VALUES ($1)", [row]) }
        line = "ack #{row}"
      rescue PG::Error, IOError, SystemCallError => e
        line = "error #{row} #{e.message.inspect}"
      end
      $stdout.write(line + "\n")
      if conn && (n.odd? || line.start_with?("error"))
        conn.close unless conn.finished?
        conn = nil
      end
      sleep pause / 1000.0
    end
  end
end.each(&:join)
