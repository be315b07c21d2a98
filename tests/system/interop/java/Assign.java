// What Java's assignors make of groups: a line of JSON in, the assignment as a line of JSON out. For the table of
// tests/assignors/assigned.py, which has the command.
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;
import org.apache.kafka.clients.consumer.ConsumerPartitionAssignor.Subscription;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.RangeAssignor;
import org.apache.kafka.clients.consumer.RoundRobinAssignor;
import org.apache.kafka.clients.consumer.internals.AbstractPartitionAssignor;
import org.apache.kafka.common.TopicPartition;

public class Assign {
    public static void main(String[] arguments) throws Exception {
        ObjectMapper json = new ObjectMapper();
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in));
        for (String line = in.readLine(); line != null; line = in.readLine()) {
            JsonNode given = json.readTree(line);
            Map<String, Integer> topics = new HashMap<>();
            given.get("topics").fields().forEachRemaining(row -> topics.put(row.getKey(), row.getValue().asInt()));
            Map<String, Subscription> members = new HashMap<>();
            given.get("members").fields().forEachRemaining(row -> members.put(row.getKey(), subscription(row.getValue())));
            Map<String, List<String>> result = new TreeMap<>();
            assignor(given.get("assignor").asText()).assign(topics, members).forEach((member, places) -> {
                List<String> names = new ArrayList<>();
                places.forEach(place -> names.add(place.topic() + "-" + place.partition()));
                names.sort(null);
                result.put(member, names);
            });
            System.out.println(json.writeValueAsString(result));
        }
    }

    static AbstractPartitionAssignor assignor(String name) {
        return name.equals("range") ? new RangeAssignor()
            : name.equals("roundrobin") ? new RoundRobinAssignor() : new CooperativeStickyAssignor();
    }

    static Subscription subscription(JsonNode member) {
        List<String> topics = new ArrayList<>();
        member.get("topics").forEach(topic -> topics.add(topic.asText()));
        List<TopicPartition> owned = new ArrayList<>();
        for (JsonNode place : member.get("owned")) {
            String name = place.asText();
            int dash = name.lastIndexOf('-');
            owned.add(new TopicPartition(name.substring(0, dash), Integer.parseInt(name.substring(dash + 1))));
        }
        ByteBuffer none = null;
        Subscription made = new Subscription(topics, none, owned, member.get("generation").asInt(), Optional.empty());
        if (!member.get("instance").isNull()) {
            made.setGroupInstanceId(Optional.of(member.get("instance").asText()));
        }
        return made;
    }
}
