require "sidekiq"

class SendReceipt
  include Sidekiq::Worker
  sidekiq_options queue: "mail", retry: 0, backtrace: 1

  def perform(order, _address)
    raise IOError, "Connection unexpectedly closed" if order == 1041
    sleep 6 # a process reports its running jobs every five seconds
    puts "hanging"
    $stdout.flush
    sleep
  end
end

address = "zoë@shop.test"
case Sidekiq.server? || ARGV[0]
when "before"
  SendReceipt.perform_in(3600, 1045, address)
  [1041, 1042].each { |order| SendReceipt.perform_async(order, address) }
when "after"
  [1043, 1044].each { |order| SendReceipt.perform_async(order, address) }
end
