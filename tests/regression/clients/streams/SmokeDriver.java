// Produces the input of Kafka Streams' smoke test, and verifies its output: SmokeDriver BOOTSTRAP.

import java.time.Duration;
import java.util.Map;
import java.util.Set;

import org.apache.kafka.streams.tests.SmokeTestDriver;

public class SmokeDriver {
    static final int KEYS = 20;
    static final int RECORDS_PER_KEY = 1000;

    public static void main(String[] args) {
        String bootstrap = args[0];
        Map<String, Set<Integer>> input = SmokeTestDriver.generate(bootstrap, KEYS, RECORDS_PER_KEY, Duration.ofSeconds(90));

        // Kafka's exactly-once check reads the end offsets first and the last stable offsets afterwards, and fails if the
        // latter are higher. That happens when the application is still writing. The at-least-once check has no such
        // step, and waits until the output is complete, so it comes first.
        SmokeTestDriver.verify(bootstrap, input, RECORDS_PER_KEY, false);

        System.out.println("VERIFYING-EXACTLY-ONCE");
        SmokeTestDriver.verify(bootstrap, input, RECORDS_PER_KEY, true);
    }
}
