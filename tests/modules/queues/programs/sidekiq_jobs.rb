# Sidekiq: run as a script, it queues three jobs that never end, and one for later.
require "sidekiq"

Sidekiq.logger.reopen($stderr) # newer versions log their connection, and the output is for answers

class Hang
  include Sidekiq::Worker
  sidekiq_options queue: "mailers"

  def perform
    sleep
  end
end

if ARGV.include?("count")
  require "sidekiq/api"
  puts [Sidekiq::Queue.new("mailers"), Sidekiq::ScheduledSet.new, Sidekiq::RetrySet.new, Sidekiq::WorkSet.new].sum(&:size)
elsif !Sidekiq.server?
  3.times { Hang.perform_async }
  Hang.perform_in(3600)
end
