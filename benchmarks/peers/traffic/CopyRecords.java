// A Kafka Streams application that copies a topic with exactly-once: CopyRecords BROKERS FROM TO STATE_DIRECTORY.
// It prints "running" when it has its partitions.

import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;

public class CopyRecords {
    public static void main(String[] arguments) {
        Properties config = new Properties();
        config.put("application.id", "copy-records");
        config.put("bootstrap.servers", arguments[0]);
        config.put("state.dir", arguments[3]);
        config.put("processing.guarantee", "exactly_once_v2");
        config.put("default.key.serde", Serdes.ByteArraySerde.class);
        config.put("default.value.serde", Serdes.ByteArraySerde.class);
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream(arguments[1]).to(arguments[2]);
        KafkaStreams streams = new KafkaStreams(builder.build(), config);
        streams.setStateListener((state, before) -> System.out.println(state.name().toLowerCase()));
        streams.start();
    }
}
