// Kafka's Java producer, idempotent: bursts of numbered records to one partition after the other, until standard input ends.
// For benchmarks/leader_changes.py. Each acknowledgement is a line: partition, number, offset.
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public class Publish {
    static volatile boolean over = false;

    public static void main(String[] arguments) throws Exception {
        String topic = arguments[1];
        int partitions = Integer.parseInt(arguments[2]), burst = Integer.parseInt(arguments[3]);
        long pause = Long.parseLong(arguments[4]);
        Properties settings = new Properties();
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("enable.idempotence", "true");
        settings.put("batch.size", "0");
        settings.put("linger.ms", "0");
        Thread end = new Thread(() -> {
            try {
                while (System.in.read() >= 0) { }
            } catch (java.io.IOException closed) { }
            over = true;
        });
        end.setDaemon(true);
        end.start();
        ByteArraySerializer plain = new ByteArraySerializer();
        int number = 0;
        try (KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(settings, plain, plain)) {
            for (int turn = 0; !over; turn++) {
                int partition = turn % partitions;
                for (int i = 0; i < burst; i++) {
                    int mine = number++;
                    byte[] value = Integer.toString(mine).getBytes();
                    producer.send(new ProducerRecord<>(topic, partition, null, value), (stored, error) -> {
                        if (error == null) {
                            System.out.println(partition + " " + mine + " " + stored.offset());
                        } else {
                            System.out.println("failed " + mine + " " + error);
                        }
                    });
                }
                Thread.sleep(pause);
            }
            producer.flush();
        }
        System.out.println("sent " + number);
    }
}
