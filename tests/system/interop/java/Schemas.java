// Writes and reads Avro with Confluent's registry client for Java, for tests/schemas/test_outside_serializers.py, which says what the lines of its
// input mean. Maven Central has that client only inside of Apache Flink's format for it. Arguments: servers, URLs of the registry, topic.

import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.avro.AvroSchema;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.CachedSchemaRegistryClient;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.rest.exceptions.RestClientException;
import org.apache.flink.avro.shaded.org.apache.avro.Schema;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericData;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericDatumReader;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericDatumWriter;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericRecord;
import org.apache.flink.avro.shaded.org.apache.avro.io.DecoderFactory;
import org.apache.flink.avro.shaded.org.apache.avro.io.EncoderFactory;
import org.apache.flink.formats.avro.registry.confluent.ConfluentSchemaRegistryCoder;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public class Schemas {
    static Map<String, Object> settings;
    static List<String> urls;
    static String topic;

    public static void main(String[] given) throws Exception {
        settings = Map.of("bootstrap.servers", given[0]);
        urls = List.of(given[1].split(","));
        topic = given[2];
        var lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = lines.readLine()) != null; ) {
            String[] words = line.split(" ", 3);
            int number = Integer.parseInt(words[1]);
            Schema schema = new Schema.Parser().parse(words[2]);
            System.out.println(switch (words[0]) {
                case "write" -> write(number, schema);
                case "read" -> read(number, schema);
                case "normalize" -> new AvroSchema(schema).normalize().canonicalString();
                default -> new AvroSchema(schema).canonicalString();
            });
        }
    }

    /** A new one each time, so that it has to ask. */
    static ConfluentSchemaRegistryCoder coder() {
        return new ConfluentSchemaRegistryCoder(topic + "-value", new CachedSchemaRegistryClient(urls, 10));
    }

    static String write(int number, Schema schema) throws Exception {
        var value = new ByteArrayOutputStream();
        try {
            coder().writeSchema(schema, value);
        } catch (java.io.IOException failed) {
            if (failed.getCause() instanceof RestClientException refused) {
                return "refused " + refused.getStatus();
            }
            throw failed;
        }
        var order = new GenericData.Record(schema);
        schema.getFields().forEach(field -> order.put(field.name(), field.name().equals("id") ? number : "new"));
        new GenericDatumWriter<GenericRecord>(schema).write(order, EncoderFactory.get().directBinaryEncoder(value, null));
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            producer.send(new ProducerRecord<>(topic, value.toByteArray())).get();
        }
        return "written";
    }

    static String read(int count, Schema schema) throws Exception {
        var read = new ArrayList<String>();
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(List.of(new TopicPartition(topic, 0)));
            consumer.seekToBeginning(List.of());
            while (read.size() < count) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    var value = new ByteArrayInputStream(record.value());
                    var reader = new GenericDatumReader<GenericRecord>(coder().readSchema(value), schema);
                    var order = reader.read(null, DecoderFactory.get().binaryDecoder(value, null));
                    read.add(order.get("id") + ":" + order.get("note"));
                }
            }
        }
        return String.join(" ", read);
    }
}
