// An application of Spring Boot with its default settings, which copies the topic "numbers" in three ways until it is killed.
// Argument: servers. Each way fails once with every 50th number.
package copies;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.ShareKafkaListenerContainerFactory;
import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.DefaultShareConsumerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.ContainerProperties.ShareAckMode;
import org.springframework.kafka.support.ShareAcknowledgment;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Transactional;

@SpringBootApplication
public class SpringCopy {
    static final Set<String> failed = ConcurrentHashMap.newKeySet();

    static class FirstTry extends RuntimeException { }

    static boolean fails(String way, String number) {
        return Integer.parseInt(number) % 50 == 7 && failed.add(way + number);
    }

    public static void main(String[] arguments) {
        SpringApplication application = new SpringApplication(SpringCopy.class);
        application.setDefaultProperties(Map.of(
            "spring.kafka.bootstrap-servers", arguments[0], "spring.kafka.producer.transaction-id-prefix", "spring-",
            "spring.kafka.consumer.auto-offset-reset", "earliest", "spring.kafka.consumer.isolation-level", "read_committed",
            "logging.level.root", "ERROR", "spring.main.banner-mode", "off"));
        var context = application.run();
        ConsumerFactory<?, ?> consumers = context.getBean(ConsumerFactory.class);
        Method method = context.getBean(Method.class);
        var consumer = consumers.createConsumer();
        consumer.assign(consumer.partitionsFor("numbers").stream().map(each -> new TopicPartition("numbers", each.partition())).toList());
        while (true) {
            List<String> numbers = new ArrayList<>();
            consumer.poll(Duration.ofSeconds(1)).forEach(record -> numbers.add((String) record.value()));
            for (int at = 0; at < numbers.size(); ) {
                try {
                    method.copy(numbers.subList(at, Math.min(numbers.size(), at + 20)));
                    at += 20;
                } catch (FirstTry rolledBack) {
                    // Any other exception ends this loop: a rollback must not hide the method's own.
                }
            }
        }
    }

    @Bean
    ShareKafkaListenerContainerFactory<String, String> queues(@Value("${spring.kafka.bootstrap-servers}") String servers) {
        var consumers = new DefaultShareConsumerFactory<>(
            Map.<String, Object>of("bootstrap.servers", servers, "share.acquire.mode", "record_limit", "max.poll.records", 20),
            StringDeserializer::new, StringDeserializer::new, true);
        var containers = new ShareKafkaListenerContainerFactory<>(consumers);
        containers.getContainerProperties().setShareAckMode(ShareAckMode.MANUAL);
        containers.setConcurrency(2);
        return containers;
    }

    @Component
    static class Method {
        private final KafkaTemplate<Object, Object> template;

        Method(KafkaTemplate<Object, Object> template) {
            this.template = template;
        }

        @Transactional
        public void copy(List<String> numbers) {
            for (String number : numbers) {
                template.send("method", number, number);
                if (fails("method", number)) throw new FirstTry();
            }
        }
    }

    @Component
    static class Listeners {
        private final KafkaTemplate<Object, Object> template;
        private final KafkaTemplate<String, String> plain;

        Listeners(KafkaTemplate<Object, Object> template, @Value("${spring.kafka.bootstrap-servers}") String servers) {
            this.template = template;
            plain = new KafkaTemplate<>(new DefaultKafkaProducerFactory<>(
                Map.<String, Object>of("bootstrap.servers", servers, "linger.ms", 0), new StringSerializer(), new StringSerializer()));
        }

        @KafkaListener(topics = "numbers", groupId = "listener")
        void listen(ConsumerRecord<String, String> record) {
            template.send("listener", record.key(), record.value());
            if (fails("listener", record.value())) throw new FirstTry();
        }

        @KafkaListener(topics = "numbers", groupId = "queue", containerFactory = "queues")
        void work(ConsumerRecord<String, String> record, ShareAcknowledgment answer) {
            if (fails("queue", record.value())) {
                answer.release();
            } else {
                plain.send("queue", record.key(), record.value()).join();
                answer.acknowledge();
            }
        }
    }
}
