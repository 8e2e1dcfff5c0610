// Feeds a topic and consumes it. It hangs when a line arrives on standard input, and exits when that closes.
//
// Arguments: bootstrap, topic, group, and `classic` or `streams` for Kafka Streams, or `share` for a share consumer.

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;

public class HangingApplication {
    /** The member stays in its group while it hangs. */
    private static final String MAX_POLL_INTERVAL_MS = "1800000";

    private static volatile boolean hangs;

    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0];
        String topic = arguments[1];
        String group = arguments[2];
        String protocol = arguments[3];

        new Thread(() -> produce(bootstrap, topic)).start();
        if (protocol.equals("share")) {
            new Thread(() -> share(bootstrap, topic, group)).start();
        } else {
            stream(bootstrap, topic, group, protocol);
        }

        System.in.read();
        hangs = true;
        System.in.readAllBytes();
        Runtime.getRuntime().halt(0);
    }

    private static void produce(String bootstrap, String topic) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap);
        var producer = new KafkaProducer<String, String>(config, new StringSerializer(), new StringSerializer());
        for (long number = 0; ; number++) {
            producer.send(new ProducerRecord<String, String>(topic, "key-" + number, "order"));
            LockSupport.parkNanos(200_000_000L);
        }
    }

    /** The repartition topic is purged after every commit. */
    private static void stream(String bootstrap, String topic, String group, String protocol) {
        var config = new Properties();
        config.put("bootstrap.servers", bootstrap);
        config.put("application.id", group);
        config.put("group.protocol", protocol);
        config.put("state.dir", "state");
        config.put("commit.interval.ms", "1000");
        config.put("repartition.purge.interval.ms", "1000");
        config.put("max.poll.interval.ms", MAX_POLL_INTERVAL_MS);
        config.put("default.key.serde", Serdes.StringSerde.class);
        config.put("default.value.serde", Serdes.StringSerde.class);

        var builder = new StreamsBuilder();
        builder.<String, String>stream(topic).repartition().foreach((key, value) -> process());
        new KafkaStreams(builder.build(), config).start();
    }

    private static void share(String bootstrap, String topic, String group) {
        Map<String, Object> config =
                Map.of("bootstrap.servers", bootstrap, "group.id", group, "max.poll.interval.ms", MAX_POLL_INTERVAL_MS);
        var consumer = new KafkaShareConsumer<String, String>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic));
        while (true) {
            consumer.poll(Duration.ofSeconds(1)).forEach(record -> process());
        }
    }

    private static void process() {
        while (hangs) {
            LockSupport.park();
        }
    }
}
