import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Objects;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.TopologyTestDriver;
import org.apache.kafka.streams.kstream.JoinWindows;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.ValueJoiner;

/**
 * Runs a trial for each line of its input: the kind of join, its duration and grace in ms, and then the side, the key and the time of each
 * record. The output has a line for each result, with the numbers of its records or -1, and "end" after each trial.
 */
public class Joins {
  /** The number of the record that is being processed. */
  static int current;

  public static void main(String[] args) throws Exception {
    Properties settings = new Properties();
    settings.put("application.id", "joins");
    settings.put("state.dir", args[0]);
    settings.put("default.key.serde", Serdes.StringSerde.class);
    settings.put("default.value.serde", Serdes.StringSerde.class);
    // Otherwise it looks for unpaired records only once in each second of the wall clock.
    settings.put(StreamsConfig.InternalConfig.EMIT_INTERVAL_MS_KSTREAMS_OUTER_JOIN_SPURIOUS_RESULTS_FIX, 0L);

    BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      run(settings, line.split(" "));
      System.out.println("end");
    }
  }

  static void run(Properties settings, String[] trial) {
    StreamsBuilder builder = new StreamsBuilder();
    join(builder.stream("left"), builder.stream("right"), trial)
        .foreach((key, numbers) -> System.out.println(current + " " + key + " " + numbers));

    try (TopologyTestDriver driver = new TopologyTestDriver(builder.build(), settings)) {
      current = 0;
      for (int field = 3; field < trial.length; field += 3) {
        driver.createInputTopic(trial[field], new StringSerializer(), new StringSerializer())
            .pipeInput(trial[field + 1], String.valueOf(current), Long.parseLong(trial[field + 2]));
        current++;
      }
    }
  }

  static KStream<String, String> join(KStream<String, String> left, KStream<String, String> right, String[] trial) {
    JoinWindows windows = JoinWindows.ofTimeDifferenceAndGrace(millis(trial[1]), millis(trial[2]));
    ValueJoiner<String, String, String> numbers = (l, r) -> Objects.toString(l, "-1") + " " + Objects.toString(r, "-1");
    return switch (trial[0]) {
      case "inner" -> left.join(right, numbers, windows);
      case "left" -> left.leftJoin(right, numbers, windows);
      default -> left.outerJoin(right, numbers, windows);
    };
  }

  static Duration millis(String text) {
    return Duration.ofMillis(Long.parseLong(text));
  }
}
