// Cursors of FT.AGGREGATE, read to their end through the nodes that Jedis' cluster client chooses.

import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.LongStream;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.search.FTCreateParams;
import redis.clients.jedis.search.aggr.AggregationBuilder;
import redis.clients.jedis.search.aggr.AggregationResult;
import redis.clients.jedis.search.aggr.SortedField;
import redis.clients.jedis.search.schemafields.NumericField;

final class Cursors {
  private static final String INDEX = "jedis-rows";
  private static final int ROWS = 100;
  private static final int ROWS_PER_READ = 7;
  private static final int CURSORS = 12;
  private static final Pattern CALLS = Pattern.compile("cmdstat_ft\\.(?:aggregate|cursor)[^:]*:calls=(\\d+)", Pattern.CASE_INSENSITIVE);

  private static AggregationBuilder aggregation() {
    return new AggregationBuilder("*").sortBy(ROWS, SortedField.asc("@number")).cursor(ROWS_PER_READ);
  }

  private static void expectEveryRow(String what, List<AggregationResult> pages) {
    List<Long> got = pages.stream().flatMap(page -> page.getRows().stream()).map(row -> row.getLong("number")).toList();
    Check.expect(what, got.equals(LongStream.range(0, ROWS).boxed().toList()), got);
  }

  /** Reads a cursor with single commands. Jedis sends FT.AGGREGATE to each node in turn, and FT.CURSOR to the slot of the index name. */
  private static void readByCommands(RedisClusterClient client) {
    AggregationResult page = client.ftAggregate(INDEX, aggregation());
    List<AggregationResult> pages = new ArrayList<>(List.of(page));
    while (page.getCursorId() != 0) {
      Check.expect("end of a cursor", pages.size() < ROWS, pages.size() + " pages");
      page = client.ftCursorRead(INDEX, page.getCursorId(), ROWS_PER_READ);
      pages.add(page);
    }
    expectEveryRow("ftCursorRead", pages);
  }

  private static void readByIterator(RedisClusterClient client) {
    List<AggregationResult> pages = new ArrayList<>();
    try (var iterator = client.ftAggregateIterator(INDEX, aggregation())) {
      iterator.forEachRemaining(pages::add);
    }
    expectEveryRow("ftAggregateIterator", pages);
  }

  /** Returns the number of FT.AGGREGATE and FT.CURSOR commands that clients have sent to a node. */
  private static long countCalls(String node) {
    try (var direct = new Jedis(HostAndPort.from(node))) {
      return CALLS.matcher(direct.info("commandstats")).results().mapToLong(match -> Long.parseLong(match.group(1))).sum();
    }
  }

  /** Reads one cursor, and returns the number of nodes that were asked for its rows. */
  private static long countNodesOfOneCursor(RedisClusterClient client) {
    Set<String> nodes = client.getClusterNodes().keySet();
    var before = nodes.stream().collect(Collectors.toMap(node -> node, Cursors::countCalls));
    readByCommands(client);
    return nodes.stream().filter(node -> countCalls(node) > before.get(node)).count();
  }

  static void check(RedisClusterClient client) {
    client.ftCreate(INDEX, FTCreateParams.createParams().prefix(INDEX + ":"), NumericField.of("number"));
    for (int number = 0; number < ROWS; number++) {
      client.hset(INDEX + ":" + number, "number", "" + number);
    }
    long nodesMax = 0;
    for (int cursor = 0; cursor < CURSORS; cursor++) {
      nodesMax = Math.max(nodesMax, countNodesOfOneCursor(client));
      readByIterator(client);
    }
    Check.expect("several nodes for one cursor", nodesMax > 1, nodesMax);
    client.ftDropIndexDD(INDEX);
  }
}
