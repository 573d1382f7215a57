import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.state.ListState;
import org.apache.flink.api.common.state.ListStateDescriptor;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.datastream.DataStreamUtils;
import org.apache.flink.streaming.api.functions.KeyedProcessFunction;
import org.apache.flink.streaming.api.functions.ProcessFunction;
import org.apache.flink.streaming.api.functions.windowing.WindowFunction;
import org.apache.flink.streaming.api.windowing.assigners.EventTimeSessionWindows;
import org.apache.flink.streaming.api.windowing.assigners.SlidingEventTimeWindows;
import org.apache.flink.streaming.api.windowing.assigners.TumblingEventTimeWindows;
import org.apache.flink.streaming.api.windowing.windows.TimeWindow;
import org.apache.flink.util.Collector;

/**
 * The queries of the Go package nexmark, with the same algorithms and the same JSON as results. Each drops the events and fields that
 * it does not need before the shuffle.
 */
public class Nexmark {
  public static class Event {
    public Person Person;
    public Auction Auction;
    public Bid Bid;

    long time() {
      if (Bid != null) {
        return Bid.At;
      }
      return Auction != null ? Auction.At : Person.At;
    }
  }

  public static class Person {
    public long ID, At;
    public String Name, Email, CreditCard, City, State, Extra;
  }

  public static class Auction {
    public long ID, InitialBid, Reserve, Seller, Category, At, Expires;
    public String Item, Description, Extra;
  }

  public static class Bid {
    public long Auction, Bidder, Price, At;
    public String Channel, URL, Extra;
  }

  static final Duration PERIOD = Duration.ofSeconds(10), STEP = Duration.ofSeconds(2);
  static final TypeInformation<byte[]> LINE = TypeInformation.of(byte[].class);

  static DataStream<byte[]> query(String row, DataStream<Event> events) {
    return switch (row) {
      case "nexmark/q3" -> q3(events);
      case "nexmark/q5" -> q5(bids(events));
      case "nexmark/q7" -> q7(bids(events));
      case "nexmark/q8" -> q8(timed(events));
      case "nexmark/q11" -> q11(bids(events));
      default -> throw new IllegalArgumentException("unknown row " + row);
    };
  }

  static DataStream<Event> timed(DataStream<Event> events) {
    return Rounds.timed(events, (e, unused) -> e.time());
  }

  static DataStream<Bid> bids(DataStream<Event> events) {
    return timed(events).filter(e -> e.Bid != null).map(e -> e.Bid);
  }

  static byte[] json(Object result) throws IOException {
    return Rounds.JSON.writeValueAsBytes(result);
  }

  public record Seller(String Name, String City, String State) {}

  public record LocalItem(Seller Seller, long Auction) {}

  /** One side of the join of q3: a seller, or else an auction. */
  public record Side(long person, Seller seller, long auction) {}

  static final Set<String> LOCAL_STATES = Set.of("OR", "ID", "CA");

  static DataStream<byte[]> q3(DataStream<Event> events) {
    DataStream<Side> sides = events.flatMap((e, out) -> {
      if (e.Person != null && LOCAL_STATES.contains(e.Person.State)) {
        out.collect(new Side(e.Person.ID, new Seller(e.Person.Name, e.Person.City, e.Person.State), 0));
      } else if (e.Auction != null && e.Auction.Category == 10) {
        out.collect(new Side(e.Auction.Seller, null, e.Auction.ID));
      }
    }, TypeInformation.of(Side.class));
    return sides.keyBy(side -> side.person).process(new JoinSellers());
  }

  static class JoinSellers extends KeyedProcessFunction<Long, Side, byte[]> {
    transient ValueState<Seller> seller;
    transient ListState<Long> waiting;

    @Override
    public void open(OpenContext context) {
      seller = getRuntimeContext().getState(new ValueStateDescriptor<>("seller", Seller.class));
      waiting = getRuntimeContext().getListState(new ListStateDescriptor<>("waiting", Long.class));
    }

    @Override
    public void processElement(Side side, Context context, Collector<byte[]> out) throws Exception {
      if (side.seller != null) {
        seller.update(side.seller);
        for (long auction : waiting.get()) {
          out.collect(json(new LocalItem(side.seller, auction)));
        }
        waiting.clear();
        return;
      }
      Seller known = seller.value();
      if (known == null) {
        waiting.add(side.auction);
      } else {
        out.collect(json(new LocalItem(known, side.auction)));
      }
    }
  }

  /** An id with its number of bids. */
  static final TypeInformation<Tuple2<Long, Long>> COUNT = Types.TUPLE(Types.LONG, Types.LONG);

  static Tuple2<Long, Long> addCounts(Tuple2<Long, Long> a, Tuple2<Long, Long> b) {
    return Tuple2.of(a.f0, a.f1 + b.f1);
  }

  public record HotItem(long End, long Auction, long Bids) {}

  static DataStream<byte[]> q5(DataStream<Bid> bids) {
    var steps = bids.map(bid -> Tuple2.of(bid.Auction, 1L), COUNT)
        .keyBy(count -> count.f0)
        .window(TumblingEventTimeWindows.of(STEP))
        .reduce(Nexmark::addCounts);
    // The steps are partitioned by auction already. A window's result has the time of its last millisecond.
    return DataStreamUtils.reinterpretAsKeyedStream(steps, count -> count.f0, Types.LONG)
        .window(SlidingEventTimeWindows.of(PERIOD, STEP))
        .reduce(Nexmark::addCounts)
        .process(new ProcessFunction<Tuple2<Long, Long>, HotItem>() {
          @Override
          public void processElement(Tuple2<Long, Long> count, Context context, Collector<HotItem> out) {
            out.collect(new HotItem(context.timestamp() + 1, count.f0, count.f1));
          }
        })
        .keyBy(item -> item.End)
        .process(new Highest<>(HotItem.class, item -> item.Bids), LINE);
  }

  public record Offer(long Auction, long Bidder, long Price, long At, String Extra) {}

  static DataStream<byte[]> q7(DataStream<Bid> bids) {
    long period = PERIOD.toMillis();
    return bids.map(bid -> new Offer(bid.Auction, bid.Bidder, bid.Price, bid.At, bid.Extra))
        .keyBy(offer -> offer.At - offer.At % period + period)
        .process(new Highest<>(Offer.class, offer -> offer.Price), LINE);
  }

  /** Reports the values with the highest score in a window, whose end is the key. A value that loses reads only the score. */
  static class Highest<T> extends KeyedProcessFunction<Long, T, byte[]> {
    final Class<T> type;
    final MapFunction<T, Long> scoreOf;
    transient ValueState<Long> highest;
    transient ListState<T> tied;

    Highest(Class<T> type, MapFunction<T, Long> scoreOf) {
      this.type = type;
      this.scoreOf = scoreOf;
    }

    @Override
    public void open(OpenContext context) {
      highest = getRuntimeContext().getState(new ValueStateDescriptor<>("highest", Long.class));
      tied = getRuntimeContext().getListState(new ListStateDescriptor<>("tied", type));
    }

    @Override
    public void processElement(T value, Context context, Collector<byte[]> out) throws Exception {
      long score = scoreOf.map(value);
      Long before = highest.value();
      if (before == null) {
        context.timerService().registerEventTimeTimer(context.getCurrentKey() - 1);
      }
      if (before == null || score > before) {
        highest.update(score);
        tied.update(List.of(value));
      } else if (score == before) {
        tied.add(value);
      }
    }

    @Override
    public void onTimer(long time, OnTimerContext context, Collector<byte[]> out) throws Exception {
      for (T value : tied.get()) {
        out.collect(json(value));
      }
      highest.clear();
      tied.clear();
    }
  }

  public record NewSeller(long Person, String Name, long Start) {}

  /** The name is null unless the person has registered. */
  public record Activity(long person, String name, boolean isSeller) {
    Activity and(Activity other) {
      return new Activity(person, name != null ? name : other.name, isSeller || other.isSeller);
    }
  }

  static DataStream<byte[]> q8(DataStream<Event> events) {
    WindowFunction<Activity, byte[], Long, TimeWindow> report = (person, window, activities, out) -> {
      Activity activity = activities.iterator().next();
      if (activity.name != null && activity.isSeller) {
        out.collect(json(new NewSeller(person, activity.name, window.getStart())));
      }
    };
    return events.filter(e -> e.Bid == null)
        .map(e -> e.Person != null ? new Activity(e.Person.ID, e.Person.Name, false) : new Activity(e.Auction.Seller, null, true))
        .keyBy(activity -> activity.person)
        .window(TumblingEventTimeWindows.of(PERIOD))
        .reduce(Activity::and, report, LINE);
  }

  public record Session(long Bidder, long Bids, long Start, long End) {}

  /** Unlike Runnel, Flink would join two bids that are exactly the gap apart. No bidder of the generator pauses for that long. */
  static DataStream<byte[]> q11(DataStream<Bid> bids) {
    WindowFunction<Tuple2<Long, Long>, byte[], Long, TimeWindow> report = (bidder, window, counts, out) ->
        out.collect(json(new Session(bidder, counts.iterator().next().f1, window.getStart(), window.getEnd())));
    return bids.map(bid -> Tuple2.of(bid.Bidder, 1L), COUNT)
        .keyBy(count -> count.f0)
        .window(EventTimeSessionWindows.withGap(PERIOD))
        .reduce(Nexmark::addCounts, report, LINE);
  }
}
