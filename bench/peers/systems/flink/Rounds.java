import java.io.BufferedOutputStream;
import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import org.apache.flink.api.common.eventtime.SerializableTimestampAssigner;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.connector.sink2.SinkWriter;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.minicluster.MiniClusterConfiguration;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.ObjectReader;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Runs the row whose key is the argument as a Flink job, once for each line of its input. That line names the state backend. The working
 * directory has the file "events", with a line of JSON for each. After a round, the file "results" has a line for each result, and the
 * output has a line with the round's time and CPU time, in ns. The CPU time leaves out the JIT compiler.
 */
public class Rounds {
  static final ObjectMapper JSON = new ObjectMapper();
  static final Duration LONGEST_WARM_UP = Duration.ofSeconds(12);

  // The whole cluster is in this JVM, so the tasks share these fields.
  static byte[][] events;
  static OutputStream results;
  static volatile Reading atFirstEvent, atLastResult;

  /** The wall clock, the CPU time of the process, and the JIT compiler's part of that, in ns. */
  record Reading(long wall, long cpu, long compiler) {
    static Reading now() {
      return new Reading(System.nanoTime(), ProcessHandle.current().info().totalCpuDuration().orElseThrow().toNanos(), compilerNanos());
    }

    Reading since(Reading start) {
      return new Reading(wall - start.wall, cpu - start.cpu, compiler - start.compiler);
    }
  }

  /** Returns the CPU time of the JIT compiler's threads, or 0 on a system other than Linux. */
  static long compilerNanos() {
    final int userTimeField = 11; // counted from after the name; the system time follows
    final long nanosPerTick = 10_000_000;
    long ticks = 0;
    for (File thread : Objects.requireNonNullElse(new File("/proc/self/task").listFiles(), new File[0])) {
      String stat;
      try {
        stat = Files.readString(thread.toPath().resolve("stat"));
      } catch (IOException e) {
        continue; // the thread has ended, which those of the compiler never do
      }
      if (stat.contains(" CompilerThre)")) {
        String[] fields = stat.substring(stat.lastIndexOf(')') + 2).split(" ");
        ticks += Long.parseLong(fields[userTimeField]) + Long.parseLong(fields[userTimeField + 1]);
      }
    }
    return ticks * nanosPerTick;
  }

  public static void main(String[] args) {
    try {
      serve(args[0]);
    } catch (Throwable e) {
      e.printStackTrace();
      Runtime.getRuntime().halt(1); // Flink's threads could keep the JVM alive
    }
  }

  static void serve(String row) throws Exception {
    try (var lines = Files.lines(Path.of("events"))) {
      events = lines.map(line -> line.getBytes(StandardCharsets.UTF_8)).toArray(byte[][]::new);
    }
    var requests = new BufferedReader(new InputStreamReader(System.in));
    var warmBackends = new HashSet<String>();
    try (var cluster = new MiniCluster(new MiniClusterConfiguration.Builder().setConfiguration(settings()).withRandomPorts().build())) {
      cluster.start();
      for (String backend = requests.readLine(); backend != null; backend = requests.readLine()) {
        if (warmBackends.add(backend)) {
          warmUp(cluster, row, backend);
        }
        System.gc();
        Reading took = run(cluster, row, backend, events.length);
        System.out.println(took.wall + " " + (took.cpu - took.compiler));
      }
    }
  }

  /** Repeats the job on a fifth of the events, until the JIT compiler takes under a tenth of its CPU time or LONGEST_WARM_UP is over. */
  static void warmUp(MiniCluster cluster, String row, String backend) throws Exception {
    long began = System.nanoTime();
    Reading took;
    do {
      took = run(cluster, row, backend, Math.max(events.length / 5, 1));
    } while (took.compiler > took.cpu / 10 && System.nanoTime() - began < LONGEST_WARM_UP.toNanos());
  }

  static Configuration settings() {
    var c = new Configuration();
    c.setString("execution.checkpointing.mode", "EXACTLY_ONCE");
    c.setString("execution.checkpointing.interval", "1s");
    c.setString("execution.checkpointing.incremental", "true");
    c.setString("execution.checkpointing.dir", Path.of("checkpoints").toUri().toString());
    c.setString("state.backend.rocksdb.use-bloom-filter", "true");
    c.setString("taskmanager.memory.managed.size", "512m");
    c.setString("pipeline.object-reuse", "true");
    c.setString("pipeline.generic-types", "false"); // a type that needs Kryo fails the job
    c.setString("restart-strategy.type", "none");
    for (String address : List.of("rest.address", "rest.bind-address", "jobmanager.rpc.address", "jobmanager.bind-host",
        "taskmanager.host", "taskmanager.bind-host")) {
      c.setString(address, "127.0.0.1");
    }
    return c;
  }

  static Reading run(MiniCluster cluster, String row, String backend, long count) throws Exception {
    Configuration settings = settings();
    settings.setString("state.backend.type", backend);
    var env = new StreamExecutionEnvironment(settings).setParallelism(1);
    DataStream<Long> numbers = env.fromSequence(0, count - 1);
    DataStream<byte[]> lines = switch (row) {
      case "state/sum" -> Usage.sum(decode(numbers, Usage.Event.class));
      case "state/meter" -> Usage.meter(decode(numbers, Usage.Event.class));
      default -> Nexmark.query(row, decode(numbers, Nexmark.Event.class));
    };
    lines.sinkTo(context -> new ResultWriter());
    try (var file = new BufferedOutputStream(Files.newOutputStream(Path.of("results")), 1 << 16)) {
      results = file;
      cluster.executeJobBlocking(env.getStreamGraph().getJobGraph());
    }
    return atLastResult.since(atFirstEvent);
  }

  static <T> DataStream<T> decode(DataStream<Long> numbers, Class<T> type) {
    return numbers.map(new RichMapFunction<Long, T>() {
      transient ObjectReader reader;

      @Override
      public void open(OpenContext context) {
        reader = JSON.readerFor(type);
      }

      @Override
      public T map(Long number) throws IOException {
        if (number == 0) {
          atFirstEvent = Reading.now();
        }
        return reader.readValue(events[number.intValue()]);
      }
    }, TypeInformation.of(type));
  }

  /** Gives times and watermarks to events that are in order. */
  static <T> DataStream<T> timed(DataStream<T> events, SerializableTimestampAssigner<T> time) {
    return events.assignTimestampsAndWatermarks(WatermarkStrategy.<T>forMonotonousTimestamps().withTimestampAssigner(time));
  }

  static synchronized void writeResult(byte[] line) throws IOException {
    results.write(line);
    results.write('\n');
  }

  /** Stops the clock at the end of the input, which is before the last checkpoint. */
  static class ResultWriter implements SinkWriter<byte[]> {
    @Override
    public void write(byte[] line, Context context) throws IOException {
      writeResult(line);
    }

    @Override
    public void flush(boolean isEndOfInput) {
      if (isEndOfInput) {
        atLastResult = Reading.now();
      }
    }

    @Override
    public void close() {}
  }
}
