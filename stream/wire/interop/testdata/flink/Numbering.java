import java.time.Duration;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.RestartStrategyOptions;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;

/** Copies "key:n" from the topic in to the topic out as "key:n:count", exactly once. The argument is the broker. */
public class Numbering {
  public static void main(String[] args) throws Exception {
    var config = new Configuration();
    config.set(RestartStrategyOptions.RESTART_STRATEGY, "fixed-delay");
    config.set(RestartStrategyOptions.RESTART_STRATEGY_FIXED_DELAY_ATTEMPTS, Integer.MAX_VALUE);
    config.set(RestartStrategyOptions.RESTART_STRATEGY_FIXED_DELAY_DELAY, Duration.ofMillis(500));
    var flink = StreamExecutionEnvironment.createLocalEnvironment(2, config);
    flink.enableCheckpointing(300);

    var source = KafkaSource.<String>builder()
        .setBootstrapServers(args[0])
        .setTopics("in")
        .setGroupId("numbering")
        .setStartingOffsets(OffsetsInitializer.earliest())
        .setValueOnlyDeserializer(new SimpleStringSchema())
        .build();
    var sink = KafkaSink.<String>builder()
        .setBootstrapServers(args[0])
        .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
        .setTransactionalIdPrefix("numbering")
        .setProperty("transaction.timeout.ms", "600000")
        .setRecordSerializer(KafkaRecordSerializationSchema.builder()
            .setTopic("out")
            .setValueSerializationSchema(new SimpleStringSchema())
            .build())
        .build();

    var input = flink.fromSource(source, WatermarkStrategy.noWatermarks(), "in");
    input.keyBy(value -> value.split(":")[0]).map(new Count()).sinkTo(sink);
    input.rebalance().map(new HoldCheckpoint()).setParallelism(1).sinkTo(new DiscardingSink<>());
    flink.execute();
  }

  public static class Count extends RichMapFunction<String, String> {
    private transient ValueState<Long> count;

    @Override
    public void open(OpenContext context) {
      count = getRuntimeContext().getState(new ValueStateDescriptor<>("count", Long.class));
    }

    @Override
    public String map(String value) throws Exception {
      count.update(count.value() == null ? 1 : count.value() + 1);
      return value + ":" + count.value();
    }
  }

  /** Keeps each checkpoint open for a while, and says when the sink has written a transaction that it has yet to commit. */
  public static class HoldCheckpoint implements MapFunction<String, String>, CheckpointedFunction {
    @Override
    public String map(String value) {
      return value;
    }

    @Override
    public void initializeState(FunctionInitializationContext context) {}

    @Override
    public void snapshotState(FunctionSnapshotContext context) throws Exception {
      Thread.sleep(500);
      System.out.println("uncommitted");
      Thread.sleep(500);
    }
  }
}
