import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;

/** Reads all partitions of a topic while only the first gets records: {@code IdlePartitions BOOTSTRAP TOPIC PARTITIONS RECORDS}. */
public final class IdlePartitions {
    private IdlePartitions() {}

    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0];
        String topic = arguments[1];
        List<TopicPartition> partitions = new ArrayList<>();
        for (int index = 0; index < Integer.parseInt(arguments[2]); index++) {
            partitions.add(new TopicPartition(topic, index));
        }
        Map<String, Object> reading = Map.of("enable.auto.commit", false, "isolation.level", "read_committed");
        try (KafkaConsumer<String, String> consumer = Clients.consumer(bootstrap, "unused", reading);
                KafkaProducer<String, String> producer = Clients.producer(bootstrap, Map.of("transactional.id", "busy"))) {
            consumer.assign(partitions);
            partitions.forEach(partition -> consumer.seek(partition, 0));
            producer.initTransactions();
            for (int number = 0; number < Integer.parseInt(arguments[3]); number++) {
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(topic, 0, null, "record " + number));
                producer.commitTransaction();
                String value = ProduceConsume.poll(consumer, 1).get(0).value();
                Steps.equalRecords("record " + number, value, "the next record");
            }
        }
    }
}
