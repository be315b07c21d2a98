// The traffic generator with Apache Kafka's Java client. generators.py describes its input and output.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

public class Traffic {
    static JsonNode plan;
    static volatile long begin, end;
    static final AtomicInteger sent = new AtomicInteger(), failed = new AtomicInteger();
    static final AtomicInteger ackedInTime = new AtomicInteger(), consumedInTime = new AtomicInteger();
    static final List<Long> acked = new Vector<>(), consumed = new Vector<>();

    static long nowUs() {
        return System.nanoTime() / 1000;
    }

    static boolean isMeasured(long momentUs) {
        return begin <= momentUs && momentUs < end;
    }

    static void sleepUntil(long momentUs) {
        while (nowUs() < momentUs) {
            LockSupport.parkNanos(1000 * (momentUs - nowUs()));
        }
    }

    static void consume(int group, CountDownLatch assigned) {
        Map<String, Object> config = Map.of("bootstrap.servers", plan.get("brokers").asText(), "group.id", "group-" + group,
            "auto.commit.interval.ms", 1000, "heartbeat.interval.ms", 500, "auto.offset.reset", "earliest",
            "enable.auto.commit", !plan.get("commit_each").asBoolean());
        var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(plan.get("topic").asText()), new ConsumerRebalanceListener() {
            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}

            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                assigned.countDown();
            }
        });
        while (true) {
            var records = consumer.poll(Duration.ofSeconds(1));
            for (var record : records) {
                long due = ByteBuffer.wrap(record.value()).getLong();
                consumedInTime.addAndGet(isMeasured(nowUs()) ? 1 : 0);
                if (isMeasured(due)) {
                    consumed.add(nowUs() - due);
                }
            }
            if (plan.get("commit_each").asBoolean() && !records.isEmpty()) {
                consumer.commitAsync();
            }
        }
    }

    static void produce(long start) {
        Map<String, Object> config = Map.of("bootstrap.servers", plan.get("brokers").asText(), "linger.ms", 1,
            "batch.size", plan.get("batch_bytes").asInt());
        var random = new Random();
        long rate = plan.get("rate").asLong(), producers = plan.get("producers").asLong();
        byte[] template = new byte[plan.get("size").asInt()];
        random.nextBytes(template);
        try (var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer())) {
            for (long number = 0; nowUs() < end; number++) {
                long due = rate > 0 ? start + number * producers * 1_000_000 / rate : nowUs();
                sleepUntil(due);
                byte[] key = ByteBuffer.allocate(8).putLong(random.nextLong()).array();
                byte[] value = ByteBuffer.wrap(template.clone()).putLong(due).array();
                sent.addAndGet(isMeasured(due) ? 1 : 0);
                producer.send(new ProducerRecord<>(plan.get("topic").asText(), key, value), (metadata, error) -> {
                    if (error != null) {
                        failed.incrementAndGet();
                        return;
                    }
                    ackedInTime.addAndGet(isMeasured(nowUs()) ? 1 : 0);
                    if (isMeasured(due)) {
                        acked.add(nowUs() - due);
                    }
                });
            }
        }
    }

    public static void main(String[] arguments) throws Exception {
        var json = new ObjectMapper();
        plan = json.readTree(System.in);
        int groups = plan.get("groups").asInt(), members = plan.get("members").asInt();
        var assigned = new CountDownLatch(groups * members);
        for (int number = 0; number < groups * members; number++) {
            int group = number / members;
            new Thread(() -> consume(group, assigned)).start();
        }
        assigned.await();

        long start = nowUs();
        begin = start + (long) (1e6 * plan.get("warm_up_s").asDouble());
        end = begin + (long) (1e6 * plan.get("seconds").asDouble());
        var producers = Executors.newCachedThreadPool();
        for (int number = 0; number < plan.get("producers").asInt(); number++) {
            producers.execute(() -> produce(start));
        }
        sleepUntil(begin);
        System.out.println("begin");
        sleepUntil(end);
        System.out.println("end");
        producers.shutdown();
        producers.awaitTermination(30, TimeUnit.SECONDS);

        long deadline = nowUs() + 20_000_000;
        while (consumed.size() < sent.get() * groups && nowUs() < deadline) {
            Thread.sleep(50);
        }
        System.out.println(json.writeValueAsString(Map.of("sent", sent, "failed", failed, "acked_in_time", ackedInTime,
            "consumed_in_time", consumedInTime, "ack_us", acked.toArray(), "end_to_end_us", consumed.toArray())));
        System.exit(0);
    }
}
