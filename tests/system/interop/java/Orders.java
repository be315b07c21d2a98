// A test for `nebula test`: it publishes three orders, and fails if one is stored twice.
// The argument "idempotent" corrects its bug.
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

public class Orders {
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", System.getenv("KAFKA_BOOTSTRAP_SERVERS"),
            "enable.idempotence", arguments[0].equals("idempotent"));
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (int number = 0; number < 3; number++) {
                var order = new ProducerRecord<String, String>("orders", 0, null, "order " + number);
                if (producer.send(order).get().offset() != number) {
                    throw new AssertionError("an order is stored twice");
                }
            }
        }
    }
}
