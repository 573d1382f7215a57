import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Objects;
import org.apache.flink.api.common.functions.AggregateFunction;
import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.state.StateTtlConfig;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.runtime.state.VoidNamespace;
import org.apache.flink.runtime.state.VoidNamespaceSerializer;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.datastream.DataStreamUtils;
import org.apache.flink.streaming.api.functions.KeyedProcessFunction;
import org.apache.flink.streaming.api.functions.windowing.WindowFunction;
import org.apache.flink.streaming.api.operators.KeyedProcessOperator;
import org.apache.flink.streaming.api.windowing.assigners.TumblingEventTimeWindows;
import org.apache.flink.streaming.api.windowing.windows.TimeWindow;
import org.apache.flink.util.Collector;

/** The rows state/sum and state/meter. Their results are the lines that the Go package usage reads. */
public class Usage {
  public static class Event {
    public String ID, Customer;
    public long Amount, At;
  }

  public static class Sum {
    public long count, amount;

    Sum add(Event e) {
      count++;
      amount += e.Amount;
      return this;
    }
  }

  static final TypeInformation<Event> EVENT = TypeInformation.of(Event.class);

  static DataStream<byte[]> sum(DataStream<Event> events) {
    return addToTotals(events).flatMap((e, out) -> {}, TypeInformation.of(byte[].class)); // all results are in the state
  }

  static DataStream<byte[]> meter(DataStream<Event> events) {
    var fresh = Rounds.timed(events, (e, unused) -> e.At).keyBy(e -> e.ID).transform("seen", EVENT, new Listing<>(new DropRepeats()));
    // The totals have partitioned the events by customer, so the window needs no further shuffle.
    return DataStreamUtils.reinterpretAsKeyedStream(addToTotals(fresh), e -> e.Customer, Types.STRING)
        .window(TumblingEventTimeWindows.of(Duration.ofMinutes(1)))
        .aggregate(new AddToMinute(), new CloseMinute());
  }

  static DataStream<Event> addToTotals(DataStream<Event> events) {
    return events.keyBy(e -> e.Customer).transform("totals", EVENT, new Listing<>(new AddToTotal()));
  }

  /** A function with one value for each key. */
  abstract static class Table<V> extends KeyedProcessFunction<String, Event, Event> {
    final ValueStateDescriptor<V> descriptor;
    transient ValueState<V> state;

    Table(String name, Class<V> type) {
      descriptor = new ValueStateDescriptor<>(name, type);
    }

    @Override
    public void open(OpenContext context) {
      state = getRuntimeContext().getState(descriptor);
    }

    abstract String line(String key) throws IOException;
  }

  /** Runs a Table as process() would, and adds its state to the results when the job closes. The clock has stopped by then. */
  static class Listing<V> extends KeyedProcessOperator<String, Event, Event> {
    final Table<V> table;

    Listing(Table<V> table) {
      super(table);
      this.table = table;
    }

    @Override
    public void close() throws Exception {
      this.<String>getKeyedStateBackend().applyToAllKeys(VoidNamespace.INSTANCE, VoidNamespaceSerializer.INSTANCE, table.descriptor,
          (key, state) -> Rounds.writeResult(table.line(key).getBytes(StandardCharsets.UTF_8)));
      super.close();
    }
  }

  static class DropRepeats extends Table<Boolean> {
    DropRepeats() {
      super("seen", Boolean.class);
      descriptor.enableTimeToLive(StateTtlConfig.newBuilder(Duration.ofHours(48)).build());
    }

    @Override
    public void processElement(Event e, Context context, Collector<Event> out) throws IOException {
      if (state.value() == null) {
        state.update(true);
        out.collect(e);
      }
    }

    @Override
    String line(String id) {
      return "id " + id;
    }
  }

  static class AddToTotal extends Table<Sum> {
    AddToTotal() {
      super("totals", Sum.class);
    }

    @Override
    public void processElement(Event e, Context context, Collector<Event> out) throws IOException {
      state.update(Objects.requireNonNullElseGet(state.value(), Sum::new).add(e));
      out.collect(e);
    }

    @Override
    String line(String customer) throws IOException {
      Sum total = state.value();
      return "total " + customer + " " + total.count + " " + total.amount;
    }
  }

  static class AddToMinute implements AggregateFunction<Event, Sum, Sum> {
    @Override
    public Sum createAccumulator() {
      return new Sum();
    }

    @Override
    public Sum add(Event e, Sum sum) {
      return sum.add(e);
    }

    @Override
    public Sum getResult(Sum sum) {
      return sum;
    }

    @Override
    public Sum merge(Sum a, Sum b) {
      throw new UnsupportedOperationException("tumbling windows never merge");
    }
  }

  static class CloseMinute implements WindowFunction<Sum, byte[], String, TimeWindow> {
    @Override
    public void apply(String customer, TimeWindow minute, Iterable<Sum> sums, Collector<byte[]> out) {
      Sum sum = sums.iterator().next();
      out.collect(("minute " + customer + " " + minute.getStart() + " " + sum.count + " " + sum.amount).getBytes(StandardCharsets.UTF_8));
    }
  }
}
