import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;

/** Members of a share group, each in a thread of its own. They say what they get, "took VALUE", and what they have handled: "record VALUE
    DELIVERIES". With the setting work.ms they work so long on what one poll gives them. */
public class Share {
    /** Arguments: BOOTSTRAP GROUP TOPIC MEMBERS [NAME=VALUE of a consumer's setting]... */
    public static void main(String[] given) throws InterruptedException {
        Properties settings = new Properties();
        settings.putAll(Map.of(
            "bootstrap.servers", given[0], "group.id", given[1], "share.acknowledgement.mode", "explicit",
            "key.deserializer", "org.apache.kafka.common.serialization.StringDeserializer",
            "value.deserializer", "org.apache.kafka.common.serialization.StringDeserializer"));
        for (int at = 4; at < given.length; at++) {
            settings.put(given[at].split("=", 2)[0], given[at].split("=", 2)[1]);
        }
        for (int member = 0; member < Integer.parseInt(given[3]); member++) {
            new Thread(() -> handle(settings, given[2])).start();
        }
    }

    private static void handle(Properties settings, String topic) {
        try (KafkaShareConsumer<String, String> consumer = new KafkaShareConsumer<>(settings)) {
            consumer.subscribe(List.of(topic));
            long work = Long.parseLong(settings.getProperty("work.ms", "0"));
            while (true) {
                ConsumerRecords<String, String> records = consumer.poll(Duration.ofMillis(500));
                for (ConsumerRecord<String, String> record : records) {
                    System.out.println("took " + record.value());
                }
                System.out.flush();
                if (work > 0 && !records.isEmpty()) {
                    Thread.sleep(work);
                }
                for (ConsumerRecord<String, String> record : records) {
                    consumer.acknowledge(record, AcknowledgeType.ACCEPT);
                    System.out.println("record " + record.value() + " " + record.deliveryCount().orElse((short) 0));
                }
                System.out.flush();
                consumer.commitSync().forEach((place, error) -> error.ifPresent(why -> System.out.println("failed " + why)));
            }
        } catch (RuntimeException | InterruptedException why) {
            System.out.println("ended " + why);
        }
    }
}
