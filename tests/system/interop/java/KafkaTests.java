// Runs Apache Kafka's own tests against nodes that tests/system/interop/kafka_tests.py starts.
//
// The arguments are test classes. The program prints a port and the classes' tests as one line of JSON, and ends with its standard input.
// Each connection to that port runs one test. It sends a line of JSON with the test's name and the nodes, and receives lines of JSON:
// {"stop": ID} or {"start": ID}, which it confirms with an empty line, and finally {"failure": TEXT}. The text is empty if the test passed.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.*;
import java.lang.annotation.Annotation;
import java.lang.reflect.*;
import java.net.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.stream.*;
import kafka.server.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.UnknownTopicOrPartitionException;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.test.ClusterInstance;
import org.apache.kafka.common.test.api.*;
import org.apache.kafka.metadata.LeaderAndIsr;
import org.apache.kafka.raft.LogOffsetMetadata;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.platform.commons.support.*;
import org.mockito.*;
import org.mockito.invocation.InvocationOnMock;

public class KafkaTests {
    static final ObjectMapper JSON = new ObjectMapper();
    static final Map<String, Case> CASES = new TreeMap<>();

    /** One @ClusterTest annotation of a method, with the defaults of its class. */
    record Case(Class<?> owner, Method method, int brokers, Map<String, String> properties, Map<String, Short> features) {}

    @ClusterTestDefaults
    static class NoDefaults {}

    public static void main(String[] classes) throws Exception {
        for (String name : classes) discover(Class.forName(name));
        var listener = new ServerSocket(0, 50, InetAddress.getLoopbackAddress());
        var listed = new TreeMap<String, Object>();
        CASES.forEach((name, it) -> listed.put(name, Map.of("brokers", it.brokers, "properties", it.properties)));
        System.out.println(JSON.writeValueAsString(Map.of("port", listener.getLocalPort(), "tests", listed)));
        System.setOut(System.err);
        var threads = Executors.newCachedThreadPool();
        threads.submit(() -> {
            while (true) {
                var cluster = new OutsideCluster(listener.accept());
                threads.submit(cluster::runTest);
            }
        });
        System.in.readAllBytes();
        Runtime.getRuntime().halt(0);
    }

    static void discover(Class<?> owner) {
        var defaults = Optional.ofNullable(owner.getDeclaredAnnotation(ClusterTestDefaults.class))
            .orElse(NoDefaults.class.getAnnotation(ClusterTestDefaults.class));
        for (Method method : owner.getMethods()) {
            var several = method.getAnnotation(ClusterTests.class);
            var tests = several == null ? method.getAnnotationsByType(ClusterTest.class) : several.value();
            for (int i = 0; i < tests.length; i++) {
                var properties = new TreeMap<String, String>();
                for (var each : defaults.serverProperties()) properties.put(each.key(), each.value());
                for (var each : tests[i].serverProperties()) properties.put(each.key(), each.value());
                var features = new TreeMap<String, Short>();
                for (var each : tests[i].features()) features.put(each.feature().featureName(), each.version());
                int brokers = tests[i].brokers() == 0 ? defaults.brokers() : tests[i].brokers();
                String name = owner.getName().replaceAll(".*\\.|\\$.*", "") + "." + method.getName() + (i == 0 ? "" : "#" + (i + 1));
                CASES.put(name, new Case(owner, method, brokers, properties, features));
            }
        }
    }

    /** The stand-in for ClusterInstance. It answers what the tests ask of a broker's objects through Kafka's protocol. */
    static class OutsideCluster {
        final Socket socket;
        final Map<Integer, Integer> ports = new TreeMap<>();
        final Map<Integer, KafkaBroker> brokers = new TreeMap<>();
        final Map<Integer, KafkaConfig> configs = new ConcurrentHashMap<>();
        final ClusterInstance instance = standIn(ClusterInstance.class, 0);
        BufferedReader input;
        Case test;
        Admin admin;

        OutsideCluster(Socket socket) {
            this.socket = socket;
        }

        Void runTest() throws IOException {
            try (socket) {
                input = new BufferedReader(new InputStreamReader(socket.getInputStream()));
                var failure = new StringWriter();
                try {
                    run(JSON.readTree(input.readLine()));
                } catch (Throwable error) {
                    (error instanceof InvocationTargetException ? error.getCause() : error).printStackTrace(new PrintWriter(failure));
                }
                send(Map.of("failure", failure.toString()));
            }
            return null;
        }

        void run(JsonNode order) throws Exception {
            test = CASES.get(order.get("test").asText());
            order.get("ports").properties().forEach(each -> ports.put(Integer.valueOf(each.getKey()), each.getValue().asInt()));
            for (int id : ports.keySet()) brokers.put(id, standIn(BrokerServer.class, id));
            admin = instance.admin();
            try {
                configure(order.get("configs"));
                Object object = test.owner.getConstructor(ClusterInstance.class).newInstance(instance);
                invokeAll(object, BeforeEach.class);
                try {
                    test.method.invoke(object);
                } finally {
                    invokeAll(object, AfterEach.class);
                }
            } finally {
                admin.close(java.time.Duration.ZERO);
            }
        }

        /** Sets the configs of each group, and under "" those of the cluster. Lowers the feature levels as the test asks. */
        void configure(JsonNode configs) throws Exception {
            for (var level : test.features.entrySet()) {
                var update = new FeatureUpdate(level.getValue(), FeatureUpdate.UpgradeType.SAFE_DOWNGRADE);
                admin.updateFeatures(Map.of(level.getKey(), update), new UpdateFeaturesOptions()).all().get();
            }
            var changes = new HashMap<ConfigResource, Collection<AlterConfigOp>>();
            for (var owner : configs.properties()) {
                var type = owner.getKey().isEmpty() ? ConfigResource.Type.BROKER : ConfigResource.Type.GROUP;
                changes.put(new ConfigResource(type, owner.getKey()), owner.getValue().propertyStream()
                    .map(each -> new AlterConfigOp(new ConfigEntry(each.getKey(), each.getValue().asText()), AlterConfigOp.OpType.SET))
                    .toList());
            }
            admin.incrementalAlterConfigs(changes).all().get();
        }

        void invokeAll(Object object, Class<? extends Annotation> kind) throws Exception {
            for (Method method : AnnotationSupport.findAnnotatedMethods(test.owner, kind, HierarchyTraversalMode.TOP_DOWN))
                method.invoke(object);
        }

        void send(Object message) throws IOException {
            socket.getOutputStream().write((JSON.writeValueAsString(message) + "\n").getBytes());
        }

        <T> T standIn(Class<T> type, int id) {
            return Mockito.mock(type, Mockito.withSettings().stubOnly().defaultAnswer(it -> answer(it, id)));
        }

        Object answer(InvocationOnMock call, int id) throws Throwable {
            Method method = call.getMethod();
            return switch (method.getName()) {
                case "brokers", "aliveBrokers" -> brokers;
                case "controllers" -> Map.of(0, standIn(ControllerServer.class, 0));
                case "controllerIds" -> Set.of(0);
                case "clientListener" -> ListenerName.normalised("PLAINTEXT");
                case "bootstrapServers" -> ports.values().stream().map(port -> "127.0.0.1:" + port).collect(Collectors.joining(","));
                case "setClientSslConfig", "setClientSaslConfig" -> call.getArgument(0);
                case "shutdownBroker", "startBroker" -> {
                    send(Map.of(method.getName().equals("startBroker") ? "start" : "stop", call.getArgument(0)));
                    input.readLine();
                    yield null;
                }
                case "boundPort" -> ports.get(id);
                case "config" -> config(id);
                case "socketServer", "metadataCache", "groupCoordinator", "controller", "raftManager", "raftLog", "sharedServer", "loader" ->
                    standIn(method.getReturnType(), id);
                // The tests wait until each broker has applied the controller's log. `describe` has already waited for the topic.
                case "endOffset" -> new LogOffsetMetadata(0);
                case "lastAppliedOffset" -> 0L;
                case "groupMetadataTopicConfigs" -> Map.of();
                case "numPartitions" -> describe(call.getArgument(0)).map(topic -> topic.partitions().size());
                case "getLeaderAndIsr" -> describe(call.getArgument(0))
                    .map(topic -> topic.partitions().get(call.getArgument(1)).leader().id())
                    .map(leader -> new LeaderAndIsr(leader, List.of(leader)));
                case "findAllTopicIds" -> CompletableFuture.completedFuture(
                    admin.listTopics().listings().get().stream().collect(Collectors.toMap(TopicListing::name, TopicListing::topicId)));
                case "toString" -> "a stand-in";
                default -> {
                    if (method.isDefault()) yield call.callRealMethod();
                    throw new UnsupportedOperationException("needs Kafka's internals: " + method.getName());
                }
            };
        }

        KafkaConfig config(int id) {
            return configs.computeIfAbsent(id, it -> {
                var all = new HashMap<String, String>(test.properties);
                all.putAll(Map.of("process.roles", "broker", "node.id", "" + id, "listeners", "PLAINTEXT://127.0.0.1:" + ports.get(id),
                    "controller.listener.names", "CONTROLLER", "controller.quorum.voters", "0@127.0.0.1:1"));
                return new KafkaConfig(all, false);
            });
        }

        /** A topic's description, if it exists and all its partitions have leaders. */
        Optional<TopicDescription> describe(String topic) throws Exception {
            try {
                return Optional.of(admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic))
                    .filter(it -> it.partitions().stream().allMatch(each -> each.leader() != null && !each.leader().isEmpty()));
            } catch (ExecutionException error) {
                if (error.getCause() instanceof UnknownTopicOrPartitionException) return Optional.empty();
                throw error;
            }
        }
    }
}
