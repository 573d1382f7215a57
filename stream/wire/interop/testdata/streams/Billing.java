import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Produced;

/** A service on Kafka Streams for TestTorture. Its argument is at_least_once, exactly_once_v2 or own_producer. */
public class Billing {
  public static void main(String[] args) {
    boolean ownProducer = args[0].equals("own_producer");
    Properties settings = new Properties();
    settings.putAll(Map.of(
        "bootstrap.servers", System.getenv("KAFKA_BOOTSTRAP_SERVERS"),
        "application.id", "billing",
        "state.dir", System.getenv("RUNNEL_TORTURE_DIR") + "/" + System.getenv("RUNNEL_TORTURE_SLOT"),
        "processing.guarantee", ownProducer ? "at_least_once" : args[0],
        "commit.interval.ms", "100"));

    StreamsBuilder builder = new StreamsBuilder();
    var orders = builder.stream("orders", Consumed.with(Serdes.String(), Serdes.String()));
    if (ownProducer) {
      // This producer is not that of Kafka Streams, so a commit does not wait for it.
      var producer = new KafkaProducer<>(
          Map.<String, Object>of("bootstrap.servers", settings.get("bootstrap.servers")),
          Serdes.String().serializer(), Serdes.String().serializer());
      orders.foreach((key, order) ->
          producer.send(new ProducerRecord<>("invoices", order.replace("order", "invoice"))));
    } else {
      orders.mapValues(order -> order.replace("order", "invoice")).to("invoices", Produced.with(Serdes.String(), Serdes.String()));
    }

    KafkaStreams streams = new KafkaStreams(builder.build(), settings);
    streams.setStateListener((state, before) -> {
      if (state == KafkaStreams.State.PENDING_ERROR) {
        Runtime.getRuntime().halt(1);
      }
    });
    streams.start();
  }
}
