# Sidekiq with its own worker, which loads this file too: single jobs, jobs in bulk, a scheduled job, and a job that dies.
# The jobs note their runs in a file, and both processes note their errors there.

require 'set'
require 'sidekiq'
require 'sidekiq/api'

RECORD = 'sidekiq.record'.freeze
PlannedFailure = Class.new(StandardError)

def note(line) = File.write(RECORD, "#{line}\n", mode: 'a')

class Note
  include Sidekiq::Worker
  sidekiq_options retry: 0

  def perform(name)
    note(name)
    raise PlannedFailure if name.end_with?('dies')
  end
end

def configure(url)
  Redis.silence_deprecations = true
  Sidekiq.redis = { url:, reconnect_attempts: 0, network_timeout: 120, pool_timeout: 120 }
  Sidekiq.logger = Sidekiq::Logger.new(RECORD, level: :error)
  Sidekiq.error_handlers.replace([->(error, _) { note(error.inspect) unless error.is_a?(PlannedFailure) }])
  Sidekiq.options[:poll_interval_average] = 0.2
end

# Returns the names of the jobs.
def enqueue(number)
  single, bulk = %w[single bulk].map { |kind| Array.new(10) { |index| "#{number}-#{kind}-#{index}" } }
  Note.perform_in(0.1, "#{number}-scheduled")
  single.each { |name| Note.perform_async(name) }
  Sidekiq::Client.push_bulk('class' => Note, 'queue' => 'bulk', 'args' => bulk.map { |name| [name] })
  Note.perform_async("#{number}-dies")
  ["#{number}-scheduled", *single, *bulk, "#{number}-dies"]
end

# Waits until every job has run once, and the store agrees. The runner enforces the deadline.
def await_runs(expected, dead)
  loop do
    # A line without its end is still being written.
    noted = File.read(RECORD).scan(/.*(?=\n)/).reject(&:empty?).tally
    extra = noted.reject { |line, count| count == 1 && expected.include?(line) }
    abort "extra runs and errors: #{extra}" unless extra.empty?
    stats = Sidekiq::Stats.new
    return if noted.size == expected.size && [stats.enqueued, stats.scheduled_size, stats.dead_size, stats.processes_size] == [0, 0, dead, 1]

    sleep 0.05
  end
end

def produce(url)
  File.write(RECORD, '')
  configure(url)
  # The runner ends the whole process group.
  spawn({ 'REDIS_URL' => url }, *%w[sidekiq -e production -c 3 -q default -q bulk -r], File.expand_path(__FILE__), in: File::NULL, out: :err)
  expected = Set.new
  $stdout.sync = true
  $stdin.each_line.with_index(1) do |_, number|
    await_runs(expected.merge(enqueue(number)), number)
    puts 'done'
  end
end

Sidekiq.server? ? configure(ENV.fetch('REDIS_URL')) : produce(ARGV[1])
