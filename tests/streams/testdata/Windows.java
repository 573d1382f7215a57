import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Arrays;
import java.util.Properties;
import java.util.stream.Collectors;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.common.utils.Bytes;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.TopologyTestDriver;
import org.apache.kafka.streams.kstream.EmitStrategy;
import org.apache.kafka.streams.kstream.KGroupedStream;
import org.apache.kafka.streams.kstream.KTable;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.SessionWindows;
import org.apache.kafka.streams.kstream.TimeWindows;
import org.apache.kafka.streams.kstream.Windowed;
import org.apache.kafka.streams.state.SessionStore;
import org.apache.kafka.streams.state.WindowStore;

/**
 * Runs a trial for each line of its input: size, step, gap and grace in ms, and then the key and the time of each record. The value of a
 * window is the numbers of its records. The output has a line for each late record and each final result, and "end" after each trial.
 */
public class Windows {
  /** The number of the record that is being processed. */
  static int current;

  public static void main(String[] args) throws Exception {
    Properties settings = new Properties();
    settings.put("application.id", "windows");
    settings.put("state.dir", args[0]);
    settings.put("default.key.serde", Serdes.StringSerde.class);
    settings.put("default.value.serde", Serdes.StringSerde.class);
    // Otherwise it looks for closed windows only once in each second of the wall clock.
    settings.put(StreamsConfig.InternalConfig.EMIT_INTERVAL_MS_KSTREAMS_WINDOWED_AGGREGATION, 0L);

    BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      run(settings, line.split(" "));
      System.out.println("end");
    }
  }

  static void run(Properties settings, String[] trial) {
    StreamsBuilder builder = new StreamsBuilder();
    aggregate(builder.<String, String>stream("records").groupByKey(), trial).toStream().foreach((w, numbers) ->
        System.out.println("closed " + current + " " + w.key() + " " + w.window().start() + " " + w.window().end() + " " + numbers));

    try (TopologyTestDriver driver = new TopologyTestDriver(builder.build(), settings)) {
      var records = driver.createInputTopic("records", new StringSerializer(), new StringSerializer());
      var dropped = driver.metrics().entrySet().stream()
          .filter(m -> m.getKey().name().equals("dropped-records-total")).findAny().orElseThrow().getValue();
      for (current = 0; 4 + 2 * current < trial.length; current++) {
        Object before = dropped.metricValue();
        records.pipeInput(trial[4 + 2 * current], String.valueOf(current), Long.parseLong(trial[5 + 2 * current]));
        if (!dropped.metricValue().equals(before)) {
          System.out.println("late " + current);
        }
      }
    }
  }

  static KTable<Windowed<String>, String> aggregate(KGroupedStream<String, String> records, String[] trial) {
    Duration size = millis(trial[0]), step = millis(trial[1]), gap = millis(trial[2]), grace = millis(trial[3]);
    if (size.isZero()) {
      // With its default retention, the store hides a session in the last millisecond in which that is open.
      Duration retention = gap.plus(grace).plusMillis(1);
      return records.windowedBy(SessionWindows.ofInactivityGapAndGrace(gap, grace))
          .emitStrategy(EmitStrategy.onWindowClose())
          .reduce(Windows::union, Materialized.<String, String, SessionStore<Bytes, byte[]>>as("sessions").withRetention(retention));
    }
    // With its default retention, the store forgets a window before it is emitted if the time jumps. The cache would search each minute
    // since 1970 for the first closed window.
    var store = Materialized.<String, String, WindowStore<Bytes, byte[]>>as("windows");
    return records.windowedBy(TimeWindows.ofSizeAndGrace(size, grace).advanceBy(step))
        .emitStrategy(EmitStrategy.onWindowClose())
        .reduce(Windows::union, store.withRetention(Duration.ofDays(1)).withCachingDisabled());
  }

  static Duration millis(String text) {
    return Duration.ofMillis(Long.parseLong(text));
  }

  static String union(String some, String others) {
    return Arrays.stream((some + "," + others).split(","))
        .mapToInt(Integer::parseInt).sorted().mapToObj(String::valueOf).collect(Collectors.joining(","));
  }
}
