import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.StringReader;
import java.util.HexFormat;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** A Java producer with default settings: {@code BlackBox BOOTSTRAP TOPIC}, with the protocol of black_box.py. */
public final class BlackBox {
    public static void main(String[] arguments) throws IOException {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        Properties settings = new Properties();
        for (String line = input.readLine(); !line.isEmpty(); line = input.readLine()) {
            settings.load(new StringReader(line));
        }
        settings.put("bootstrap.servers", arguments[0]);
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] fields = line.split(" ");
                byte[] payload = HexFormat.of().parseHex(fields[2]);
                producer.send(
                        new ProducerRecord<>(arguments[1], Integer.parseInt(fields[1]), null, payload),
                        (metadata, error) -> System.out.println(fields[0]
                                + (error == null ? " ok " + metadata.offset() : " error " + error.getClass().getName())));
            }
        }
    }
}
