// A source of Kafka Connect: the lines of a file, in order, a few in each transaction. For tests/system/interop/connect_worker.py.
// Line N goes to partition N modulo "partitions". What is stored as the source's offset is the number of the next line.
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.source.ExactlyOnceSupport;
import org.apache.kafka.connect.source.SourceConnector;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.source.SourceTask;

public class LineSource extends SourceConnector {
    private Map<String, String> settings;

    public void start(Map<String, String> given) {
        settings = given;
    }

    public void stop() { }

    public String version() {
        return "1";
    }

    public ConfigDef config() {
        return new ConfigDef();
    }

    public Class<? extends Task> taskClass() {
        return Reader.class;
    }

    public List<Map<String, String>> taskConfigs(int most) {
        return List.of(settings);
    }

    public ExactlyOnceSupport exactlyOnceSupport(Map<String, String> given) {
        return ExactlyOnceSupport.SUPPORTED;
    }

    public static class Reader extends SourceTask {
        private static final int AT_ONCE = 5;
        private Map<String, String> source;
        private List<String> lines;
        private String topic;
        private int partitions, next;

        public void start(Map<String, String> given) {
            source = Map.of("file", given.get("file"));
            topic = given.get("topic");
            partitions = Integer.parseInt(given.get("partitions"));
            try {
                lines = Files.readAllLines(Path.of(given.get("file")));
            } catch (java.io.IOException error) {
                throw new java.io.UncheckedIOException(error);
            }
            Map<String, Object> stored = context.offsetStorageReader().offset(source);
            next = stored == null ? 0 : ((Number) stored.get("next")).intValue();
        }

        public List<SourceRecord> poll() throws InterruptedException {
            List<SourceRecord> records = new ArrayList<>();
            while (next < lines.size() && records.size() < AT_ONCE) {
                int partition = next % partitions;
                String line = lines.get(next++);
                records.add(new SourceRecord(source, Map.of("next", next), topic, partition, Schema.STRING_SCHEMA, line));
            }
            if (records.isEmpty()) {
                Thread.sleep(100);
                return null;
            }
            return records;
        }

        public void stop() { }

        public String version() {
            return "1";
        }
    }
}
