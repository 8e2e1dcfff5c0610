import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RebalanceInProgressException;

/** {@code Ledger BOOTSTRAP NAME classic|consumer idempotent|transactional}, as proxy/ledger.rs describes. */
public final class Ledger {
    private static final int PARTITIONS = 3;
    private static volatile boolean stopping;

    private final String name;
    private final boolean transactional;
    private final KafkaProducer<String, String> producer;
    private final KafkaConsumer<String, String> consumer;
    private final int[] read = new int[PARTITIONS];
    private final long[] nextOffsets = new long[PARTITIONS];
    private int written;

    private Ledger(String bootstrap, String name, String protocol, String mode) {
        this.name = name;
        transactional = mode.equals("transactional");

        Map<String, Object> settings = new HashMap<>(Map.of("client.id", name));
        if (transactional) {
            settings.put("transactional.id", name);
        }
        producer = Clients.producer(bootstrap, settings);
        consumer = Clients.consumer(bootstrap, name, Map.of(
                "client.id", name,
                "group.protocol", protocol,
                "isolation.level", "read_committed",
                "enable.auto.commit", false));
    }

    public static void main(String[] arguments) {
        CompletableFuture<Void> finished = new CompletableFuture<>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            stopping = true;
            finished.join();
        }));

        try {
            new Ledger(arguments[0], arguments[1], arguments[2], arguments[3]).run();
        } catch (Throwable error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        // Like most Java services, it exits with 143 after SIGTERM.
        finished.complete(null);
    }

    private void run() throws InterruptedException {
        if (transactional) {
            producer.initTransactions();
        }
        consumer.subscribe(List.of(name));

        while (!stopping) {
            runRound();
            System.out.println("written " + written + " read " + roundsRead());
            Thread.sleep(200);
        }

        producer.close();
        while (roundsRead() < written) {
            checkRecords();
        }
        consumer.close();
        System.out.println("balanced");
    }

    private void runRound() {
        if (transactional) {
            producer.beginTransaction();
            sendToAll("aborted-" + written);
            producer.flush();
            producer.abortTransaction();
            producer.beginTransaction();
        }

        sendToAll(String.valueOf(written));
        Map<TopicPartition, OffsetAndMetadata> positions = checkRecords();
        if (transactional) {
            producer.sendOffsetsToTransaction(positions, consumer.groupMetadata());
            producer.commitTransaction();
        } else {
            try {
                consumer.commitSync(positions);
            } catch (CommitFailedException | RebalanceInProgressException error) {
                System.out.println("commit failed: " + error);
            }
        }
        written++;
    }

    private void sendToAll(String value) {
        for (int partition = 0; partition < PARTITIONS; partition++) {
            producer.send(new ProducerRecord<>(name, partition, String.valueOf(partition), value));
        }
    }

    /** Polls once, and returns the offsets to commit. */
    private Map<TopicPartition, OffsetAndMetadata> checkRecords() {
        Map<TopicPartition, OffsetAndMetadata> positions = new HashMap<>();
        for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(100))) {
            int partition = record.partition();
            positions.put(new TopicPartition(name, partition), new OffsetAndMetadata(record.offset() + 1));
            if (record.offset() < nextOffsets[partition]) {
                continue;
            }
            Steps.equalRecords(String.valueOf(read[partition]), record.value(), "partition " + partition);
            nextOffsets[partition] = record.offset() + 1;
            read[partition]++;
        }
        return positions;
    }

    private int roundsRead() {
        return Arrays.stream(read).min().getAsInt();
    }
}
