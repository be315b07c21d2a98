// A job of Flink that copies the topic "numbers" exactly once until it is killed, with each way to name transactions.
// Argument: servers. The job fails once with every 1,000th number, and goes on from its last checkpoint.
package copies;

import java.time.Duration;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.RestartStrategyOptions;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

public class FlinkCopy {
    static final Set<String> failed = ConcurrentHashMap.newKeySet();

    public static void main(String[] arguments) throws Exception {
        Configuration settings = new Configuration();
        settings.set(RestartStrategyOptions.RESTART_STRATEGY, "fixed-delay");
        settings.set(RestartStrategyOptions.RESTART_STRATEGY_FIXED_DELAY_ATTEMPTS, 100);
        settings.set(RestartStrategyOptions.RESTART_STRATEGY_FIXED_DELAY_DELAY, Duration.ofMillis(200));
        var flink = StreamExecutionEnvironment.createLocalEnvironment(1, settings).enableCheckpointing(300);
        var source = KafkaSource.<String>builder()
            .setBootstrapServers(arguments[0]).setTopics("numbers").setValueOnlyDeserializer(new SimpleStringSchema()).build();
        var numbers = flink.fromSource(source, WatermarkStrategy.noWatermarks(), "numbers").map(number -> {
            if (Integer.parseInt(number) % 1000 == 777 && failed.add(number)) throw new IllegalStateException("first try");
            return number;
        });
        for (var naming : TransactionNamingStrategy.values()) {
            String topic = naming.name().toLowerCase();
            numbers.sinkTo(KafkaSink.<String>builder()
                .setBootstrapServers(arguments[0])
                .setRecordSerializer(
                    KafkaRecordSerializationSchema.builder().setTopic(topic).setValueSerializationSchema(new SimpleStringSchema()).build())
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix(topic)
                .setTransactionNamingStrategy(naming)
                .setProperty("transaction.timeout.ms", "600000") // Flink's own hour is more than brokers allow
                .build());
        }
        flink.execute();
    }
}
