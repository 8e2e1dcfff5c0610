import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import javax.security.auth.callback.Callback;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.Metric;
import org.apache.kafka.common.MetricName;
import org.apache.kafka.common.errors.ApiException;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerToken;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerTokenCallback;

/**
 * {@code Secured REAUTHENTICATIONS CA CASE...}, as {@code security/foreign.rs} describes. Each client keeps working until
 * it has re-authenticated that many times.
 */
public final class Secured {
    private static int reauthentications;

    private Secured() {}

    public static void main(String[] arguments) {
        reauthentications = Integer.parseInt(arguments[0]);
        for (String text : Arrays.copyOfRange(arguments, 2, arguments.length)) {
            String[] fields = text.split(",");
            String address = fields[0];
            String topic = fields[4];
            Map<String, Object> settings = settings(arguments[1], fields[1], fields[2], fields[3]);
            List<String> sent = new ArrayList<>();
            String produced = outcome(() -> produce(address, settings, topic, text, sent));
            System.out.println(produced + " " + outcome(() -> consume(address, settings, topic, sent)));
        }
    }

    private static Map<String, Object> settings(String ca, String mechanism, String user, String secret) {
        Map<String, Object> all = new HashMap<>(Map.of("ssl.truststore.type", "PEM", "ssl.truststore.location", ca));
        if (mechanism.equals("SSL")) {
            all.putAll(Map.of("security.protocol", "SSL", "ssl.keystore.type", "PEM", "ssl.keystore.location", secret));
            return all;
        }
        String module = mechanism.equals("PLAIN") ? "plain.Plain" : "scram.Scram";
        if (mechanism.equals("OAUTHBEARER")) {
            module = "oauthbearer.OAuthBearer";
            all.put("sasl.login.callback.handler.class", FixedToken.class);
        }
        String login = "org.apache.kafka.common.security.%sLoginModule required username=\"%s\" password=\"%s\";";
        all.putAll(Map.of("security.protocol", "SASL_SSL", "sasl.mechanism", mechanism));
        all.put("sasl.jaas.config", String.format(login, module, user, secret));
        return all;
    }

    private static void produce(String address, Map<String, Object> settings, String topic, String value, List<String> sent)
            throws Exception {
        try (var producer = Clients.producer(address, settings)) {
            do {
                producer.send(new ProducerRecord<>(topic, value)).get();
                sent.add(value);
            } while (!hasReauthenticated(producer.metrics()));
        }
    }

    private static void consume(String address, Map<String, Object> settings, String topic, List<String> sent) {
        try (var consumer = Clients.consumer(address, "readers", settings)) {
            consumer.subscribe(List.of(topic));
            List<String> received = new ArrayList<>();
            do {
                consumer.poll(Duration.ofMillis(100)).forEach(record -> received.add(record.value()));
            } while (received.size() < Math.max(sent.size(), 1) || !hasReauthenticated(consumer.metrics()));
            String counts = "sent " + sent.size() + " records, received " + received.size();
            Steps.holds(sent.equals(received), Steps.RECORDS_DIFFER + ": " + counts);
            consumer.commitSync();
        }
    }

    private static boolean hasReauthenticated(Map<MetricName, ? extends Metric> metrics) {
        Map<String, Object> values = new HashMap<>();
        metrics.forEach((name, metric) -> values.put(name.name(), metric.metricValue()));
        Steps.equal(0.0, values.get("failed-reauthentication-total"), "failed re-authentications");
        return (double) values.get("successful-reauthentication-total") >= reauthentications;
    }

    private static String outcome(Steps.Check check) {
        try {
            check.run();
            return "ok";
        } catch (Exception error) {
            error.printStackTrace();
            // An idempotent producer wraps an error of InitProducerId.
            Throwable cause = error;
            while (cause.getCause() != null && !(cause instanceof ApiException)) {
                cause = cause.getCause();
            }
            return cause.getClass().getSimpleName();
        }
    }

    /** Presents the password of the JAAS entry as a token, without looking at it: the broker is the judge. */
    public static final class FixedToken implements AuthenticateCallbackHandler, OAuthBearerToken {
        private Map<String, ?> options;

        @Override
        public void configure(Map<String, ?> settings, String mechanism, List<AppConfigurationEntry> entries) {
            options = entries.get(0).getOptions();
        }

        @Override
        public void handle(Callback[] callbacks) {
            for (Callback callback : callbacks) {
                if (callback instanceof OAuthBearerTokenCallback) {
                    ((OAuthBearerTokenCallback) callback).token(this);
                }
            }
        }

        @Override public String value() { return (String) options.get("password"); }
        @Override public String principalName() { return (String) options.get("username"); }
        @Override public Set<String> scope() { return Set.of(); }
        @Override public long lifetimeMs() { return System.currentTimeMillis() + 3_600_000; }
        @Override public Long startTimeMs() { return null; }
        @Override public void close() {}
    }
}
