import java.util.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.StringSerializer;

/** A producer with the Java client's defaults. See sendingPrograms in bound_senders_test.go. */
public class Send {
    public static void main(String[] args) {
        Map<String, Object> config = Map.of("bootstrap.servers", System.getenv("BROKER"));
        var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
        for (var in = new Scanner(System.in); in.hasNextLine(); ) {
            var words = in.nextLine().split(" ");
            for (int i = 1; i < words.length; i += 2) {
                var record = new ProducerRecord<>(words[0], words[i], words[i + 1]);
                producer.send(record, (metadata, error) ->
                    System.out.println(record.topic() + " " + record.value() + (error == null ? " ok" : " failed")));
            }
        }
    }
}
