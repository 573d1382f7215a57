import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/** Copies "key:n" from the topic in to the topic out as "key:n:count", exactly once. The argument is the broker. */
public class Numbering {
  public static void main(String[] args) throws Exception {
    var builder = new StreamsBuilder();
    builder.<String, String>stream("in")
        .groupBy((key, value) -> value.split(":")[0]) // through a repartition topic
        .aggregate(() -> "::0", (key, value, last) -> value + ":" + (Long.parseLong(last.split(":")[2]) + 1),
            Materialized.as(Stores.inMemoryKeyValueStore("last")))
        .toStream()
        .peek((key, value) -> System.out.println("uncommitted"))
        .to("out");

    var config = new Properties();
    config.put("bootstrap.servers", args[0]);
    config.put("application.id", "numbering");
    config.put("processing.guarantee", "exactly_once_v2");
    config.put("commit.interval.ms", "500");
    config.put("statestore.cache.max.bytes", "0"); // so that every update is sent
    config.put("state.dir", "state");
    config.put("default.key.serde", Serdes.StringSerde.class);
    config.put("default.value.serde", Serdes.StringSerde.class);

    var streams = new KafkaStreams(builder.build(), config);
    streams.setUncaughtExceptionHandler(error -> StreamThreadExceptionResponse.REPLACE_THREAD);
    streams.start();
  }
}
