// Lettuce over TLS. The script `run` describes the rounds.

import io.lettuce.core.RedisURI;
import io.lettuce.core.SslOptions;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import java.io.BufferedReader;
import java.io.File;
import java.io.InputStreamReader;

public final class Check {
  private static final int KEYS = 200;

  public static void main(String[] args) throws Exception {
    var ssl = SslOptions.builder()
        .trustManager(new File(args[1], "ca.crt"))
        .keyManager(new File(args[1], "client.crt"), new File(args[1], "client.key"), null)
        .build();
    try (var client = RedisClusterClient.create(RedisURI.create("rediss://" + args[2] + ":" + args[3] + "@" + args[0]))) {
      client.setOptions(ClusterClientOptions.builder().sslOptions(ssl).build());
      var commands = client.connect().sync();
      var lines = new BufferedReader(new InputStreamReader(System.in));
      for (int round = 1; lines.readLine() != null; round++) {
        for (int at = 0; at < KEYS; at++) {
          var key = "tls:lettuce:" + at;
          if (round > 1 && !String.valueOf(round - 1).equals(commands.get(key))) {
            throw new AssertionError(key + " has the wrong value");
          }
          commands.set(key, String.valueOf(round));
        }
        System.out.println("\nround " + round);
      }
    }
  }
}
