import java.util.Arrays;
import java.util.stream.Collectors;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisSentinelClient;

/** Writes with Jedis' Sentinel client at its default settings. */
public final class JedisWriter {
    public static void main(String[] args) throws Exception {
        var sentinels = Arrays.stream(args[0].split(",")).map(HostAndPort::from).collect(Collectors.toSet());
        RedisSentinelClient client = RedisSentinelClient.builder().masterName("mymaster").sentinels(sentinels).build();
        Writes.run(args, client::set);
    }
}
