// Plays the consumer groups of lag_patterns.py until standard input closes, with the same arguments.

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

public class LagPatterns {
    /** A member hangs or leaves this long after its first record. */
    private static final long HEALTHY_MS = 25_000;

    public static void main(String[] arguments) throws Exception {
        var threads = Executors.newCachedThreadPool();
        for (String pattern : List.of("healthy", "slow", "hung", "skewed", "rebalancing")) {
            for (int member : List.of(0, 1)) {
                threads.execute(() -> {
                    try {
                        consume(arguments[0], arguments[1], arguments[2], pattern, member);
                    } catch (InterruptedException interrupted) {
                        throw new IllegalStateException(interrupted);
                    }
                });
            }
        }
        System.in.readAllBytes();
        System.exit(0);
    }

    private static void consume(String bootstrap, String topic, String prefix, String pattern, int member)
            throws InterruptedException {
        boolean hangs = pattern.equals("hung") || (pattern.equals("skewed") && member == 1);
        boolean restarts = pattern.equals("rebalancing") && member == 1;
        Map<String, Object> config = Map.of(
                "bootstrap.servers", bootstrap,
                "group.id", prefix + "-" + pattern,
                "group.protocol", "consumer",
                "client.id", pattern + "-member-" + member,
                "auto.offset.reset", "earliest",
                "max.poll.records", 10,
                "max.poll.interval.ms", 1_800_000);

        while (true) {
            try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
                consumer.subscribe(List.of(topic));

                long deadline = Long.MAX_VALUE;
                while (System.currentTimeMillis() < deadline) {
                    int records = consumer.poll(Duration.ofSeconds(1)).count();
                    if (records > 0 && (hangs || restarts)) {
                        deadline = Math.min(deadline, System.currentTimeMillis() + HEALTHY_MS);
                    }
                    if (pattern.equals("slow")) {
                        Thread.sleep(250L * records);
                    }
                }

                if (hangs) {
                    Thread.sleep(Long.MAX_VALUE);
                }
            }
        }
    }
}
