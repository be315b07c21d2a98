// Reads numbers and writes two results for each, with exactly-once, until it gets SIGTERM. For tests/system/interop/exactly_once_workers.py,
// which says what a result is. Arguments: servers, transactional id, group, topic of numbers, topic of results, their partitions,
// records in one transaction, milliseconds of a session.
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class Transform {
    static volatile boolean over = false;
    static String name, numbers, results;
    static int partitions, transactions = 0;

    public static void main(String[] given) {
        Thread worker = Thread.currentThread();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            over = true;
            try {
                worker.join();
            } catch (InterruptedException early) { }
        }));
        name = given[1];
        numbers = given[3];
        results = given[4];
        partitions = Integer.parseInt(given[5]);
        Properties reading = new Properties(), writing = new Properties();
        reading.putAll(Map.of(
            "bootstrap.servers", given[0], "group.id", given[2], "enable.auto.commit", "false", "auto.offset.reset", "earliest",
            "isolation.level", "read_committed", "max.poll.records", given[6], "session.timeout.ms", given[7],
            "heartbeat.interval.ms", "300"));
        writing.putAll(Map.of("bootstrap.servers", given[0], "transactional.id", name));
        while (!over) {
            try (KafkaConsumer<String, String> consumer = new KafkaConsumer<>(reading, new StringDeserializer(), new StringDeserializer());
                 KafkaProducer<String, String> producer = new KafkaProducer<>(writing, new StringSerializer(), new StringSerializer())) {
                producer.initTransactions();
                consumer.subscribe(List.of(numbers));
                while (!over) {
                    transform(consumer, producer);
                }
            } catch (KafkaException error) {
                System.out.println("begins anew after " + error);
            }
        }
    }

    // One transaction. Some are aborted, and the same numbers come again.
    static void transform(KafkaConsumer<String, String> consumer, KafkaProducer<String, String> producer) {
        ConsumerRecords<String, String> found = consumer.poll(Duration.ofMillis(300));
        if (found.isEmpty()) {
            return;
        }
        String end = " " + name + "/" + ProcessHandle.current().pid() + "/" + ++transactions + " " + 2 * found.count();
        Map<TopicPartition, OffsetAndMetadata> read = new HashMap<>();
        producer.beginTransaction();
        for (ConsumerRecord<String, String> record : found) {
            int number = Integer.parseInt(record.value());
            producer.send(new ProducerRecord<>(results, number % partitions, null, number + " a" + end));
            producer.send(new ProducerRecord<>(results, (number + 1) % partitions, null, number + " b" + end));
            read.put(new TopicPartition(numbers, record.partition()), new OffsetAndMetadata(record.offset() + 1));
        }
        producer.sendOffsetsToTransaction(read, consumer.groupMetadata());
        if (transactions % 10 == 5) {
            producer.flush();
            producer.abortTransaction();
            throw new KafkaException("a transaction that was given up on purpose");
        }
        producer.commitTransaction();
    }
}
