# Sidekiq: the job, and the producer. Sidekiq finds the server in REDIS_URL.
require "sidekiq"

Sidekiq.logger.reopen($stderr) # newer versions log their connection, and the output is for answers

class Record
  include Sidekiq::Worker
  sidekiq_retry_in { 1 }

  def perform(number, _payload)
    failed = "#{ENV.fetch("DONE")}.#{number}"
    if ENV.key?("FAILS_ONCE") && (number % 10).zero? && !File.exist?(failed)
      File.write(failed, "")
      raise "the first run of job #{number}"
    end
    File.write(ENV.fetch("DONE"), "#{number}\n", mode: "a")
  end
end

unless Sidekiq.server?
  $stdout.sync = true
  $stdin.each_line do |line|
    number, _, _, size = line.split.map(&:to_i)
    Record.perform_async(number, "job##{number}##{SecureRandom.hex(size.to_i / 2)}")
    puts number
  rescue StandardError => e
    warn "error: call #{number}: #{e.inspect}"
    puts "#{number} failed"
  end
end
