// Rounds of writes and of reads from replicas with Lettuce; see tests/hosts/clients.rs. The arguments are host names.

import io.lettuce.core.ReadFrom;
import io.lettuce.core.RedisException;
import io.lettuce.core.RedisURI;
import io.lettuce.core.SocketOptions;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.api.sync.RedisAdvancedClusterCommands;
import io.lettuce.core.cluster.models.partitions.RedisClusterNode.NodeFlag;
import java.time.Duration;
import java.util.Arrays;

public final class Rounds {
  private static final int KEYS = 30;
  private static final Duration TIMEOUT = Duration.ofSeconds(3);

  private static String round(RedisAdvancedClusterCommands<String, String> commands) {
    for (int number = 0; number < KEYS; number++) {
      commands.set("lettuce:" + number, "written");
      String value = commands.get("key:" + number);
      if (!("value:" + number).equals(value)) {
        return "wrong key:" + number + " is " + value;
      }
    }
    return "ok";
  }

  private static RedisURI seed(String host) {
    char[] password = System.getenv("REDISCLI_AUTH").toCharArray();
    return RedisURI.builder().withHost(host).withPort(7000).withPassword(password).withTimeout(TIMEOUT).build();
  }

  public static void main(String[] hosts) throws InterruptedException {
    var client = RedisClusterClient.create(Arrays.stream(hosts).map(Rounds::seed).toList());
    // A dead host sends no reset, so no adaptive refresh is triggered.
    var refresh = ClusterTopologyRefreshOptions.builder().enablePeriodicRefresh(Duration.ofSeconds(2)).build();
    var socket = SocketOptions.builder().connectTimeout(TIMEOUT).build();
    var options = ClusterClientOptions.builder().topologyRefreshOptions(refresh).socketOptions(socket);
    // By default Lettuce ignores the flag `fail`, and reads from a dead replica until TCP gives up on it.
    client.setOptions(options.nodeFilter(node -> !node.is(NodeFlag.FAIL)).build());
    var connection = client.connect();
    connection.setReadFrom(ReadFrom.REPLICA_PREFERRED);
    while (true) {
      try {
        System.out.println(round(connection.sync()));
      } catch (RedisException error) {
        System.out.println("error " + error);
      }
      Thread.sleep(200);
    }
  }
}
