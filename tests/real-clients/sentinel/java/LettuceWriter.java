import io.lettuce.core.RedisClient;

/** Writes with Lettuce at its default settings, connected by a Sentinel URI. */
public final class LettuceWriter {
    public static void main(String[] args) throws Exception {
        var commands = RedisClient.create("redis-sentinel://" + args[0] + "#mymaster").connect().sync();
        Writes.run(args, commands::set);
    }
}
