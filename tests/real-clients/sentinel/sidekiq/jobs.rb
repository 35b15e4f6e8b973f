# Sidekiq with Sentinel and otherwise default settings: the producer of jobs, or their worker if `sidekiq -r` loads this file.
# ../writers.py describes the arguments and the records.

require 'sidekiq'

def now_us = Process.clock_gettime(Process::CLOCK_REALTIME, :microsecond)

def redis_options(addresses)
  sentinels = addresses.split(',').map { |address| address.split(':') }.map { |host, port| { host:, port: Integer(port) } }
  { url: 'redis://mymaster', sentinels:, role: :master }
end

# Notes outside the store that it ran.
class Note
  include Sidekiq::Worker

  def perform(key, value)
    File.write(ENV.fetch('WORKER_RECORD'), "#{key}\t#{value}\t#{now_us}\n", mode: 'a')
  end
end

def enqueue(key, value)
  Note.set(queue: Integer(value).odd? ? 'default' : 'backlog').perform_async(key, value)
  ['ok', '']
rescue StandardError => e
  ['error', "#{e.class}: #{e.message}".split.join(' ')]
end

def produce(addresses, name, pause_ms, path)
  Sidekiq.logger = Logger.new($stderr)
  Sidekiq.redis = redis_options(addresses)
  puts "ready #{Sidekiq::VERSION}"
  $stdout.flush
  File.open(path, 'w') do |record|
    record.sync = true
    1.step do |number|
      break if IO.select([$stdin], nil, nil, Integer(pause_ms) / 1000.0)

      key = "#{name}:#{number}"
      started = now_us
      outcome = enqueue(key, number.to_s)
      record.write("#{['set', key, number, started, started, now_us, *outcome].join("\t")}\n")
    end
  end
end

if Sidekiq.server?
  Sidekiq.redis = redis_options(ENV.fetch('SENTINELS'))
else
  produce(*ARGV)
end
