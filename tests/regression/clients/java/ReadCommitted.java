import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.PartitionInfo;
import org.apache.kafka.common.TopicPartition;

/** Prints the topic, the key and the value of every committed record. Arguments: BOOTSTRAP TOPIC... */
public final class ReadCommitted {
    public static void main(String[] arguments) {
        Map<String, Object> settings = Map.of(
                "isolation.level", "read_committed", "enable.auto.commit", "false", "fetch.max.wait.ms", "10");
        try (KafkaConsumer<String, String> consumer = Clients.consumer(arguments[0], "reader", settings)) {
            List<TopicPartition> partitions = new ArrayList<>();
            for (int number = 1; number < arguments.length; number++) {
                for (PartitionInfo info : consumer.partitionsFor(arguments[number])) {
                    partitions.add(new TopicPartition(info.topic(), info.partition()));
                }
            }
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);

            Map<TopicPartition, Long> ends = consumer.endOffsets(partitions);
            while (partitions.stream().anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
                for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(100))) {
                    System.out.println(record.topic() + " " + record.key() + " " + record.value());
                }
            }
        }
    }
}
