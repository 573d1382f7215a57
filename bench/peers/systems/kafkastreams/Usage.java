import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.serialization.Serde;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StoreQueryParameters;
import org.apache.kafka.streams.Topology;
import org.apache.kafka.streams.processor.api.Processor;
import org.apache.kafka.streams.processor.api.ProcessorContext;
import org.apache.kafka.streams.processor.api.Record;
import org.apache.kafka.streams.state.KeyValueStore;
import org.apache.kafka.streams.state.QueryableStoreTypes;
import org.apache.kafka.streams.state.Stores;
import org.apache.kafka.streams.state.WindowStore;

/**
 * Counts the events of a topic. The arguments are the broker, a directory, whether it is the meter, and then twice a topic with its
 * number of events. The first topic only warms up the JVM. The output has the time that the second has taken, and its results.
 *
 * <p>With the property threads, it creates the file TOPIC.ready once each thread has a task. The properties steps and waitMillis make the
 * processor compute or wait for each event.
 */
public class Usage {
  public record Event(String ID, String Customer, long Amount, long At) {}

  public record Sum(long Count, long Amount) {}

  static final Duration MINUTE = Duration.ofMinutes(1);
  static final ObjectMapper JSON = new ObjectMapper();
  static final int THREADS = Integer.getInteger("threads", 1);
  static final int STEPS = Integer.getInteger("steps", 0);
  static final int WAIT_MILLIS = Integer.getInteger("waitMillis", 0);

  final String broker, directory, topic;
  final boolean isMeter;
  final long events;
  final CountDownLatch handled = new CountDownLatch(1);
  final AtomicLong begun = new AtomicLong(), done = new AtomicLong();
  long beganAt, cpuBefore;

  Usage(String[] args, int topicAt) {
    broker = args[0];
    directory = args[1];
    isMeter = Boolean.parseBoolean(args[2]);
    topic = args[topicAt];
    events = Long.parseLong(args[topicAt + 1]);
  }

  public static void main(String[] args) throws Exception {
    Thread watcher = new Thread(Usage::haltWithParent);
    watcher.setDaemon(true);
    watcher.start();
    new Usage(args, 3).run(new PrintStream(OutputStream.nullOutputStream()));
    new Usage(args, 5).run(new PrintStream(new BufferedOutputStream(System.out)));
  }

  static void haltWithParent() {
    try {
      System.in.readAllBytes();
    } catch (IOException e) {
      e.printStackTrace();
    }
    Runtime.getRuntime().halt(1);
  }

  static long cpuNanos() {
    return ProcessHandle.current().info().totalCpuDuration().orElseThrow().toNanos();
  }

  /** The clock runs from the first event until the offset of the last one is committed. */
  void run(PrintStream out) throws Exception {
    Properties settings = new Properties();
    settings.put("bootstrap.servers", broker);
    settings.put("application.id", topic);
    settings.put("processing.guarantee", "exactly_once_v2");
    settings.put("state.dir", directory);
    settings.put("num.stream.threads", THREADS);
    try (Admin admin = Admin.create(Map.of("bootstrap.servers", broker));
        KafkaStreams streams = new KafkaStreams(topology(), settings)) {
      streams.setUncaughtExceptionHandler(e -> {
        e.printStackTrace();
        Runtime.getRuntime().halt(1);
        return null;
      });
      streams.start();
      if (THREADS > 1) {
        awaitSpread(streams);
        Files.createFile(Path.of(topic + ".ready"));
      }
      handled.await();
      while (committed(admin) < events) {
        Thread.sleep(5);
      }
      out.println("took " + (System.nanoTime() - beganAt) + " " + (cpuNanos() - cpuBefore));
      printResults(streams, out);
      out.flush();
      streams.close(CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP));
    }
  }

  static void awaitSpread(KafkaStreams streams) throws InterruptedException {
    while (streams.state() != KafkaStreams.State.RUNNING
        || !streams.metadataForLocalThreads().stream().allMatch(thread -> thread.activeTasks().size() == 1)) {
      Thread.sleep(50);
    }
  }

  long committed(Admin admin) throws Exception {
    var offsets = admin.listConsumerGroupOffsets(topic).partitionsToOffsetAndMetadata().get();
    return offsets.values().stream().mapToLong(o -> o.offset()).sum();
  }

  Topology topology() {
    Topology topology = new Topology()
        .addSource("events", Serdes.ByteArray().deserializer(), json(Event.class).deserializer(), topic)
        .addProcessor("count", Counter::new, "events");
    var totals = Stores.keyValueStoreBuilder(Stores.persistentKeyValueStore("totals"), Serdes.String(), json(Sum.class));
    topology.addStateStore(totals.withCachingEnabled(), "count");
    if (isMeter) {
      var seen = Stores.keyValueStoreBuilder(Stores.persistentKeyValueStore("seen"), Serdes.String(), json(Boolean.class));
      var segments = Stores.persistentWindowStore("minutes", Duration.ofDays(1), MINUTE, false);
      topology.addStateStore(seen.withCachingEnabled(), "count");
      topology.addStateStore(Stores.windowStoreBuilder(segments, Serdes.String(), json(Sum.class)).withCachingEnabled(), "count");
    }
    return topology;
  }

  class Counter implements Processor<byte[], Event, Void, Void> {
    KeyValueStore<String, Sum> totals;
    KeyValueStore<String, Boolean> seen;
    WindowStore<String, Sum> minutes;

    @Override
    public void init(ProcessorContext<Void, Void> context) {
      totals = context.getStateStore("totals");
      if (isMeter) {
        seen = context.getStateStore("seen");
        minutes = context.getStateStore("minutes");
      }
    }

    @Override
    public void process(Record<byte[], Event> record) {
      if (begun.getAndIncrement() == 0) {
        beganAt = System.nanoTime();
        cpuBefore = cpuNanos();
      }
      takeTime(record.value());
      add(record.value());
      if (done.incrementAndGet() == events) {
        handled.countDown();
      }
    }

    void add(Event e) {
      if (isMeter) {
        if (seen.get(e.ID) != null) {
          return;
        }
        seen.put(e.ID, true);
        long start = e.At - e.At % MINUTE.toMillis();
        minutes.put(e.Customer, plus(minutes.fetch(e.Customer, start), e), start);
      }
      totals.put(e.Customer, plus(totals.get(e.Customer), e));
    }
  }

  /** The computing is that of usage.Compute. */
  static void takeTime(Event e) {
    long x = e.At;
    for (int i = 0; i < STEPS; i++) {
      x ^= x << 13;
      x ^= x >>> 7;
      x ^= x << 17;
    }
    if (x == 0) { // the compiler may drop a result that nothing uses
      throw new IllegalArgumentException("the event has no time");
    }
    if (WAIT_MILLIS > 0) {
      try {
        Thread.sleep(WAIT_MILLIS);
      } catch (InterruptedException interrupted) {
        throw new IllegalStateException(interrupted);
      }
    }
  }

  static Sum plus(Sum sum, Event e) {
    return sum == null ? new Sum(1, e.Amount) : new Sum(sum.Count + 1, sum.Amount + e.Amount);
  }

  void printResults(KafkaStreams streams, PrintStream out) {
    var totals = StoreQueryParameters.fromNameAndType("totals", QueryableStoreTypes.<String, Sum>keyValueStore());
    try (var all = streams.store(totals).all()) {
      all.forEachRemaining(t -> out.println("total " + t.key + " " + t.value.Count + " " + t.value.Amount));
    }
    if (!isMeter) {
      return;
    }
    var seen = StoreQueryParameters.fromNameAndType("seen", QueryableStoreTypes.<String, Boolean>keyValueStore());
    try (var all = streams.store(seen).all()) {
      all.forEachRemaining(id -> out.println("id " + id.key));
    }
    var minutes = StoreQueryParameters.fromNameAndType("minutes", QueryableStoreTypes.<String, Sum>windowStore());
    try (var all = streams.store(minutes).all()) {
      all.forEachRemaining(m -> out.println(
          "minute " + m.key.key() + " " + m.key.window().start() + " " + m.value.Count + " " + m.value.Amount));
    }
  }

  static <T> Serde<T> json(Class<T> type) {
    return Serdes.serdeFrom((topic, value) -> {
      try {
        return value == null ? null : JSON.writeValueAsBytes(value);
      } catch (IOException e) {
        throw new UncheckedIOException(e);
      }
    }, (topic, bytes) -> {
      try {
        return bytes == null ? null : JSON.readValue(bytes, type);
      } catch (IOException e) {
        throw new UncheckedIOException(e);
      }
    });
  }
}
