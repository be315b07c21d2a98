import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The judge's driver for Java's client. tests/system/judge/clients.py says what its orders mean. */
public class Driver {
    static final int PATIENT_MS = 20_000;
    static final ObjectMapper JSON = new ObjectMapper();
    static final Map<String, Producer<String, String>> PRODUCERS = new ConcurrentHashMap<>();
    static final Map<String, Admin> ADMINS = new ConcurrentHashMap<>();

    public static void main(String[] arguments) throws Exception {
        ExecutorService threads = Executors.newCachedThreadPool();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            JsonNode order = JSON.readTree(line);
            threads.execute(() -> answer(order));
        }
        Runtime.getRuntime().halt(0);
    }

    static void answer(JsonNode order) {
        var answer = JSON.createObjectNode().put("id", order.get("id").asLong());
        try {
            answer.set("seen", JSON.valueToTree(obey(order)));
        } catch (Throwable error) {
            while (error.getCause() != null) error = error.getCause();
            answer.put("error", error.getClass().getSimpleName());
        }
        System.out.println(answer);
    }

    static Map<String, Object> settings(JsonNode order) {
        return new HashMap<>(Map.of(
            "bootstrap.servers", order.get("address").asText(), "retry.backoff.ms", 10, "metric.reporters", "", "enable.metrics.push", false));
    }

    static Object obey(JsonNode order) throws Exception {
        String name = order.get("producer").asText(), topic = order.get("topic").asText();
        Producer<String, String> producer = PRODUCERS.get(name);
        switch (order.get("do").asText()) {
            case "create" -> {
                Map<String, String> configs = new HashMap<>();
                order.get("configs").properties().forEach(each -> configs.put(each.getKey(), each.getValue().asText()));
                Admin admin = ADMINS.computeIfAbsent(order.get("address").asText(), address -> Admin.create(settings(order)));
                admin.createTopics(List.of(new NewTopic(topic, 1, (short) 1).configs(configs))).all().get();
            }
            case "open" -> open(order, name);
            case "begin" -> producer.beginTransaction();
            case "commit" -> producer.commitTransaction();
            case "abort" -> producer.abortTransaction();
            case "close" -> {
                if (producer != null) PRODUCERS.remove(name).close(Duration.ofSeconds(1));
            }
            case "send" -> {
                return send(order, producer, topic);
            }
            case "work" -> {
                return work(order, topic);
            }
            default -> {
                return read(order, new TopicPartition(topic, 0));
            }
        }
        return null;
    }

    static void open(JsonNode order, String name) {
        Map<String, Object> settings = settings(order);
        String id = order.get("transactional").asText();
        settings.putAll(Map.of(
            "compression.type", order.get("codec").asText(), "enable.idempotence", order.get("idempotent").asBoolean(), "linger.ms", 1000,
            "request.timeout.ms", PATIENT_MS - 1000, "delivery.timeout.ms", PATIENT_MS, "max.block.ms", PATIENT_MS));
        if (!id.isEmpty()) settings.put("transactional.id", id);
        PRODUCERS.put(name, new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer()));
        if (!id.isEmpty()) PRODUCERS.get(name).initTransactions();
    }

    static List<Long> send(JsonNode order, Producer<String, String> producer, String topic) throws Exception {
        List<Future<RecordMetadata>> sent = new ArrayList<>();
        for (JsonNode row : order.get("records"))
            sent.add(producer.send(new ProducerRecord<>(topic, 0, row.get(2).asLong(), row.get(0).textValue(), row.get(1).textValue())));
        if (!order.get("wait").asBoolean()) return null;
        producer.flush();
        List<Long> offsets = new ArrayList<>();
        for (var each : sent) offsets.add(each.get().offset());
        return offsets;
    }

    static List<Object> read(JsonNode order, TopicPartition place) {
        Map<String, Object> settings = settings(order);
        String group = order.get("group").asText();
        settings.putAll(Map.of(
            "isolation.level", order.get("committed").asBoolean() ? "read_committed" : "read_uncommitted", "auto.offset.reset", "earliest",
            "enable.auto.commit", false, "fetch.max.wait.ms", 50, "group.protocol", order.get("protocol").asText()));
        if (!group.isEmpty()) settings.put("group.id", group);
        List<Object> found = new ArrayList<>();
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            if (group.isEmpty()) consumer.assign(List.of(place));
            else consumer.subscribe(List.of(place.topic()));
            long last = order.get("last").asLong(), at = -1, deadline = System.currentTimeMillis() + PATIENT_MS;
            while (at < last && System.currentTimeMillis() < deadline)
                for (var record : consumer.poll(Duration.ofSeconds(1)).records(place))
                    found.add(Arrays.asList(at = record.offset(), record.key(), record.value()));
            if (order.get("commit").asBoolean()) consumer.commitSync(Map.of(place, new OffsetAndMetadata(last + 1)));
        }
        return found;
    }

    static List<Object> work(JsonNode order, String topic) {
        Map<String, Object> settings = settings(order);
        settings.putAll(Map.of("group.id", order.get("group").asText(), "share.acknowledgement.mode", "explicit", "fetch.max.wait.ms", 50));
        Set<List<Long>> seen = new HashSet<>();
        Set<Long> awaited = new HashSet<>(Set.of(order.get("last").asLong()));
        List<String> refused = new ArrayList<>();
        try (var worker = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            worker.subscribe(List.of(topic));
            long deadline = System.currentTimeMillis() + PATIENT_MS;
            while (!awaited.isEmpty() && refused.isEmpty() && System.currentTimeMillis() < deadline) {
                for (var job : worker.poll(Duration.ofMillis(200))) {
                    long deliveries = job.deliveryCount().orElseThrow();
                    AcknowledgeType answer = AcknowledgeType.ACCEPT;
                    if (job.partition() == 0) {
                        boolean fresh = seen.add(List.of(job.offset(), deliveries)); // a renewed record comes again as it was
                        String how = order.get("hows").get((int) job.offset() % order.get("hows").size()).asText();
                        boolean released = how.equals("release") && deliveries <= order.get("fails").asInt();
                        boolean renewed = how.equals("renew") && fresh;
                        if (released || renewed || how.equals("reject")) answer = AcknowledgeType.valueOf(how.toUpperCase(Locale.ROOT));
                        if (renewed || released && deliveries < order.get("limit").asInt()) awaited.add(job.offset());
                        else awaited.remove(job.offset());
                    }
                    worker.acknowledge(job, answer);
                }
                worker.commitSync().values().forEach(error -> error.ifPresent(why -> refused.add(why.getClass().getSimpleName())));
            }
        }
        return List.of(seen, refused);
    }
}
