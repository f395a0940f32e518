# Sidekiq: the job, and the producer. Sidekiq finds the server in REDIS_URL.
require "sidekiq"

Sidekiq.logger.reopen($stderr) # newer versions log their connection, and the output is for answers

class Record
  include Sidekiq::Worker
  sidekiq_retry_in { 1 }

  def perform(number, _payload)
    ENV.key?("JOBS_WRITE") ? writing(number) { work(number) } : fail_once(number)
    note("", number)
  end

  private

  def work(number)
    sleep ENV.fetch("JOB_S", "0").to_f
    fail_once(number)
  end

  def fail_once(number)
    failed = "#{ENV.fetch("DONE")}.#{number}"
    return unless ENV.key?("FAILS_ONCE") && (number % 10).zero? && !File.exist?(failed)

    File.write(failed, "")
    raise "the first run of job #{number}"
  end

  # Does what `_writing` in ledger.py does. Sidekiq stores no results, so the job also stores its own.
  def writing(number)
    note(".began", number)
    client.call("SET", "lock:#{number}", 1, "NX", "EX", 60)
    begin
      yield
      client.call("SET", "cache:#{number}", SecureRandom.hex(500), "EX", 3600)
      client.call("SET", "result:#{number}", "result##{number}#", "EX", 3600)
    ensure
      client.call("DEL", "lock:#{number}")
    end
  rescue StandardError => e
    note(".refused", "#{number} #{e.message}") if e.message.match?(/OOM|MISCONF/)
    raise
  end

  # Since version 7, Sidekiq comes with another client library.
  def client
    Thread.current[:client_of_jobs] ||= (defined?(Redis) ? Redis : RedisClient).new(url: ENV.fetch("URL"))
  end

  def note(suffix, line)
    File.write(ENV.fetch("DONE") + suffix, "#{line}\n", mode: "a")
  end
end

# The scheduler of Sidekiq 8 writes this key before its first poll. An error there ends the scheduler's thread.
module ProcessCleanup
  def initial_wait
    super
    Sidekiq.redis { |connection| connection.set("process_cleanup", "1", nx: true, ex: 60) }
  end
end

if ENV.key?("SCHEDULED") && Sidekiq.server? && Sidekiq::VERSION.to_i < 7
  require "sidekiq/scheduled"
  Sidekiq::Scheduled::Poller.prepend(ProcessCleanup)
end

unless Sidekiq.server?
  $stdout.sync = true
  $stdin.each_line do |line|
    number, _, _, size = line.split.map(&:to_i)
    arguments = [number, "job##{number}##{SecureRandom.hex(size.to_i / 2)}"]
    ENV.key?("SCHEDULED") ? Record.perform_in(1, *arguments) : Record.perform_async(*arguments)
    puts number
  rescue StandardError => e
    warn "error: call #{number}: #{e.inspect}"
    puts "#{number} failed"
  end
end
