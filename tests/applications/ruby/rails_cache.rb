# Rails' RedisCacheStore: single keys, many keys at once, counters, patterns and clearing a namespace. No key has a hash tag.

require 'active_support'
require 'active_support/cache'
require 'active_support/notifications'

# Enough that every range of slots that moves has some of them.
LASTING = Array.new(200) { |index| "key:#{index}" }
# How many keys a round replaces, and how many it creates and deletes.
BATCH = 40

def expect(what, actual, expected)
  abort "#{what}: got #{actual.inspect} instead of #{expected.inspect}" unless actual == expected
end

# By default, the store treats an error as a miss.
def open_store(namespace)
  error_handler = ->(method:, exception:, **) { abort "#{method}: #{exception.inspect}" }
  timeouts = { connect_timeout: 120, read_timeout: 120, write_timeout: 120 }
  ActiveSupport::Cache.lookup_store(:redis_cache_store, url: ARGV[1], namespace:, error_handler:, reconnect_attempts: 0, **timeouts)
end

# Replaces some of the keys that last throughout, and compares all of them with `values`.
def check_lasting_keys(store, number, values)
  batches = LASTING.size / BATCH
  replaced = LASTING.each_slice(batches).map { |keys| keys[number % batches] }.to_h { |key| [key, "#{key} of round #{number}"] }
  store.write_multi(replaced)
  values.update(replaced)
  expect 'read_multi', store.read_multi(*LASTING, 'absent'), values
  expect 'increment', store.increment('rounds'), number
end

def check_deletions(store, number)
  keys = Array.new(BATCH) { |index| "#{index.even? ? 'even' : 'odd'}:#{number}:#{index}" }
  expect 'fetch of a new key', store.fetch(keys[0], expires_in: 600) { number }, number
  expect 'write of an existing key', store.write(keys[0], 'other', unless_exist: true), false
  expect 'fetch_multi', store.fetch_multi(*keys) { number }, keys.to_h { |key| [key, number] }
  expect 'delete_multi', store.delete_multi(keys.first(10)), 10
  store.delete_matched('even:*', store.options)
  expect 'keys after delete_matched', store.read_multi(*keys).keys, keys.drop(10).grep(/^odd/)
  store.clear
  expect 'keys after clear', store.read_multi(*keys).keys, []
end

lasting = open_store('rails-lasting')
brief = open_store('rails-brief')
values = LASTING.to_h { |key| [key, key] }
lasting.write_multi(values)
$stdout.sync = true
$stdin.each_line.with_index(1) do |_, number|
  check_lasting_keys(lasting, number, values)
  check_deletions(brief, number)
  puts 'done'
end
