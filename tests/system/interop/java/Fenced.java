// Kafka's Java producer with an open transaction, which tries to continue after a line on standard input.
// It prints "open", and then "fenced" or "committed".
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.errors.InvalidProducerEpochException;
import org.apache.kafka.common.errors.ProducerFencedException;
import org.apache.kafka.common.serialization.StringSerializer;

public class Fenced {
    public static void main(String[] arguments) throws Exception {
        String name = arguments[1];
        Properties settings = new Properties();
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("transactional.id", name);
        StringSerializer text = new StringSerializer();
        KafkaProducer<String, String> producer = new KafkaProducer<>(settings, text, text);
        producer.initTransactions();
        producer.beginTransaction();
        producer.send(new ProducerRecord<>(name, "before")).get();
        System.out.println("open");
        System.in.read();
        try {
            try {
                producer.send(new ProducerRecord<>(name, "after"));
                producer.commitTransaction();
            } catch (KafkaException abortable) {
                producer.abortTransaction();
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(name, "again"));
                producer.commitTransaction();
            }
            System.out.println("committed");
        } catch (ProducerFencedException | InvalidProducerEpochException fatal) {
            System.out.println("fenced");
        }
        System.exit(0);
    }
}
