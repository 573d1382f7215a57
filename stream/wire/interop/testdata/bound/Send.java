import java.util.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.StringSerializer;

/** Sends the lines of its input with the Java client's defaults, and prints each value that fails. See bound_test.go. */
public class Send {
    public static void main(String[] args) throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", System.getenv("BROKER"));
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            var in = new Scanner(System.in);
            for (int i = 1; in.hasNext(); i++) {
                var record = new ProducerRecord<>(args[0], in.next(), in.next());
                producer.send(record, (metadata, error) -> {
                    if (error != null) System.out.println(record.value());
                });
                if (i % 10 == 0) Thread.sleep(10);
            }
        }
    }
}
