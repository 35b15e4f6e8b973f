import com.redis.lettucemod.RedisModulesClient;
import com.redis.lettucemod.cluster.RedisModulesClusterClient;
import com.redis.spring.batch.RedisItemReader;
import com.redis.spring.batch.RedisItemWriter;
import com.redis.spring.batch.common.ConnectionPoolBuilder;
import com.redis.spring.batch.common.JobRunner;
import com.redis.spring.batch.common.KeyValue;
import com.redis.spring.batch.reader.KeyComparison;
import com.redis.spring.batch.reader.LiveRedisItemReader;
import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.XAddArgs;
import io.lettuce.core.api.StatefulConnection;
import io.lettuce.core.cluster.api.StatefulRedisClusterConnection;
import io.lettuce.core.pubsub.StatefulRedisPubSubConnection;
import io.lettuce.core.support.ConnectionPoolSupport;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.TimeUnit;
import org.apache.commons.pool2.impl.GenericObjectPool;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import org.springframework.batch.core.BatchStatus;
import org.springframework.batch.core.JobExecution;
import org.springframework.batch.core.Step;
import org.springframework.batch.item.ExecutionContext;
import org.springframework.batch.item.ItemReader;
import org.springframework.batch.item.ItemWriter;

/**
 * Replicates with RIOT's engine, and then runs its verification. The readers, writers and comparator are the engine's own.
 *
 * <p>riot-replicate SOURCE TARGET [--cluster] [--target-cluster] [--struct] [--live-until FILE]
 */
public final class Replicate {
  private static final int CHUNK = 50;
  private static final Duration PATIENCE = Duration.ofSeconds(60);

  private final JobRunner runner = JobRunner.inMemory();
  private final AbstractRedisClient sourceClient;
  private final GenericObjectPool<StatefulConnection<String, String>> source;
  private final GenericObjectPool<StatefulConnection<String, String>> target;

  private Replicate(List<String> args) throws Exception {
    runner.setRunningTimeout(PATIENCE);
    runner.setTerminationTimeout(PATIENCE);
    sourceClient = client(args.get(0), args.contains("--cluster"));
    source = pool(sourceClient);
    target = pool(client(args.get(1), args.contains("--target-cluster")));
  }

  private static AbstractRedisClient client(String address, boolean isCluster) {
    String uri = "redis://" + address;
    return isCluster ? RedisModulesClusterClient.create(uri) : RedisModulesClient.create(uri);
  }

  /**
   * Each connection is open to all nodes before the engine gets it. Lettuce does not keep the order of commands that wait for a
   * node's connection, so the engine's DEL could follow the HSET of the same key, or a command could miss the flush of its batch.
   */
  private static GenericObjectPool<StatefulConnection<String, String>> pool(AbstractRedisClient client) {
    if (!(client instanceof RedisModulesClusterClient cluster)) {
      return ConnectionPoolBuilder.create(client).build();
    }
    return ConnectionPoolSupport.createGenericObjectPool(
        () -> {
          StatefulRedisClusterConnection<String, String> connection = cluster.connect();
          connection.getPartitions().forEach(node -> connection.getConnection(node.getUri().getHost(), node.getUri().getPort()));
          return connection;
        },
        new GenericObjectPoolConfig<>());
  }

  private StatefulRedisPubSubConnection<String, String> subscriber() {
    return sourceClient instanceof RedisModulesClusterClient cluster
        ? cluster.connectPubSub()
        : ((RedisModulesClient) sourceClient).connectPubSub();
  }

  private <T extends KeyValue<String>> void runJob(String name, RedisItemReader<String, T> reader, ItemWriter<T> writer)
      throws Exception {
    reader.setName(name + "-reader");
    // The reader of engine 3.0.4 looks at its queue and then at its scan, so it reports the end too early if the scan queues its
    // last chunk and ends in between. A second read finds that chunk.
    ItemReader<T> whole =
        () -> {
          T item = reader.read();
          return item == null ? reader.read() : item;
        };
    Step step = runner.step(name).<T, T>chunk(CHUNK).reader(whole).writer(writer).stream(reader).build();
    JobExecution execution = runner.run(runner.job(name).start(step).build());
    if (execution.getStatus() != BatchStatus.COMPLETED) {
      throw new IllegalStateException(name + " failed: " + execution.getAllFailureExceptions());
    }
  }

  /** Subscribes before it scans, so that no write falls between the two. */
  private <T extends KeyValue<String>> void replicate(
      RedisItemReader<String, T> scan, LiveRedisItemReader<String, T> live, ItemWriter<T> writer, Path end) throws Exception {
    if (live != null) {
      live.setName("live-reader");
      live.open(new ExecutionContext());
    }
    runJob("scan", scan, writer);
    System.out.println("scanned");
    while (live != null && !Files.exists(end)) {
      T changed = live.poll(50, TimeUnit.MILLISECONDS);
      if (changed != null) {
        writer.write(List.of(changed));
      }
    }
  }

  private boolean verify() throws Exception {
    Map<KeyComparison.Status, Integer> counts = new TreeMap<>();
    runJob(
        "verify",
        RedisItemReader.comparator(runner, source, target, PATIENCE).build(),
        comparisons -> comparisons.forEach(each -> counts.merge(each.getStatus(), 1, Integer::sum)));
    System.out.println("verification: " + counts);
    return counts.keySet().stream().allMatch(KeyComparison.Status.OK::equals);
  }

  private boolean run(List<String> args) throws Exception {
    int flag = args.indexOf("--live-until");
    Path end = flag < 0 ? null : Path.of(args.get(flag + 1));
    if (args.contains("--struct")) {
      replicate(
          RedisItemReader.dataStructure(source, runner).build(),
          end == null ? null : RedisItemReader.liveDataStructure(source, runner, subscriber(), "*").build(),
          RedisItemWriter.dataStructure(target, message -> new XAddArgs().id(message.getId())).build(),
          end);
    } else {
      replicate(
          RedisItemReader.keyDump(source, runner).build(),
          end == null ? null : RedisItemReader.liveKeyDump(source, runner, subscriber(), "*").build(),
          RedisItemWriter.keyDump(target).build(),
          end);
    }
    return verify();
  }

  public static void main(String[] args) {
    boolean isEqual = false;
    try {
      isEqual = new Replicate(List.of(args)).run(List.of(args));
    } catch (Exception error) {
      error.printStackTrace();
    }
    // The engine leaves threads behind.
    System.exit(isEqual ? 0 : 1);
  }
}
