# Sidekiq: the job, and the producer. Sidekiq finds the server in REDIS_URL.
require "sidekiq"

class Record
  include Sidekiq::Worker

  def perform(number)
    File.write(ENV.fetch("DONE"), "#{number}\n", mode: "a")
  end
end

unless Sidekiq.server?
  $stdout.sync = true
  $stdin.each_line do |line|
    Record.perform_async(Integer(line))
    puts line
  end
end
