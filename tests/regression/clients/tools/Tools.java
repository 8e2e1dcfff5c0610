// Runs the cases of cases.txt through the entry points of Kafka's command line tools, in one JVM, and reports all failures.

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.InputStream;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;

import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.common.utils.Exit;

public class Tools {
    static final String TOOLS = "org.apache.kafka.tools.";
    /** The class behind each kafka-NAME.sh. */
    static final Map<String, String> CLASSES = Map.ofEntries(
        Map.entry("acls", TOOLS + "AclCommand"),
        Map.entry("broker-api-versions", TOOLS + "BrokerApiVersionsCommand"),
        Map.entry("cluster", TOOLS + "ClusterTool"),
        Map.entry("configs", "kafka.admin.ConfigCommand"),
        Map.entry("console-consumer", TOOLS + "consumer.ConsoleConsumer"),
        Map.entry("console-producer", TOOLS + "ConsoleProducer"),
        Map.entry("consumer-groups", TOOLS + "consumer.group.ConsumerGroupCommand"),
        Map.entry("delete-records", TOOLS + "DeleteRecordsCommand"),
        Map.entry("features", TOOLS + "FeatureCommand"),
        Map.entry("get-offsets", TOOLS + "GetOffsetShell"),
        Map.entry("groups", TOOLS + "GroupsCommand"),
        Map.entry("leader-election", TOOLS + "LeaderElectionCommand"),
        Map.entry("log-dirs", TOOLS + "LogDirsCommand"),
        Map.entry("metadata-quorum", TOOLS + "MetadataQuorumCommand"),
        Map.entry("reassign-partitions", TOOLS + "reassign.ReassignPartitionsCommand"),
        Map.entry("topics", TOOLS + "TopicCommand"),
        Map.entry("transactions", TOOLS + "TransactionsCommand"));
    static final PrintStream REPORT = System.out;

    static String bootstrap;
    /** How long a change may take to show. It shrinks after a miss, so that a broken server is reported in time. */
    static long boundMs = 60_000;
    static String lastOutput;
    static KafkaProducer<String, String> producer;

    public static void main(String[] args) throws Exception {
        bootstrap = args[0];
        List<Case> cases = new ArrayList<>();
        for (String line : Files.readAllLines(Path.of(args[1]))) {
            if (line.startsWith("$ ") || line.startsWith("? ")) {
                cases.add(new Case(line));
            } else if (!line.isEmpty() && !line.startsWith("#")) {
                cases.get(cases.size() - 1).add(line);
            }
        }
        long failed = cases.stream().filter(one -> !one.passes()).count();
        REPORT.printf("%d of %d cases passed%n", cases.size() - failed, cases.size());
        System.exit(0);
    }

    static class Case {
        final String command;
        final List<String> patterns = new ArrayList<>();
        String input = "";
        int status;

        Case(String command) {
            this.command = command;
        }

        void add(String line) {
            if (line.startsWith("< ")) {
                input += line.substring(2) + "\n";
            } else if (line.startsWith("exit ")) {
                status = Integer.parseInt(line.substring(5));
            } else if (line.startsWith("+ ") || line.startsWith("- ")) {
                patterns.add(line);
            } else {
                throw new IllegalArgumentException("cannot read the line: " + line);
            }
        }

        boolean passes() {
            long deadline = System.currentTimeMillis() + (command.startsWith("?") ? boundMs : 0);
            while (true) {
                Run run = new Run(command.substring(2).split(" "), input);
                List<String> unmet = new ArrayList<>(patterns);
                unmet.removeIf(line -> Pattern.compile(line.substring(2), Pattern.MULTILINE).matcher(run.output).find() == line.startsWith("+"));
                if (run.status != status) {
                    unmet.add("exit " + status + ", not " + run.status);
                }
                if (unmet.isEmpty()) {
                    return true;
                }
                if (System.currentTimeMillis() >= deadline) {
                    REPORT.printf("FAILED %s%nunmet: %s%n%.3000s%n%n", command, unmet, run.output);
                    boundMs = Math.max(boundMs / 2, 5_000);
                    return false;
                }
            }
        }
    }

    /** One run of a tool. A tool may catch the error that stands in for its exit, so only the first exit counts. */
    static class Run {
        final ByteArrayOutputStream printed = new ByteArrayOutputStream();
        String output;
        int status;

        Run(String[] words, String input) {
            List<Runnable> hooks = new ArrayList<>();
            Exit.setShutdownHookAdder((name, hook) -> hooks.add(hook));
            Exit.setExitProcedure((code, message) -> {
                finish(code);
                throw new Error("exit");
            });
            InputStream in = new ByteArrayInputStream(input.getBytes());
            PrintStream out = new PrintStream(printed, true);
            System.setIn(in);
            System.setOut(out);
            System.setErr(out);
            try {
                execute(words, input);
                finish(0);
            } catch (Throwable error) {
                (error instanceof InvocationTargetException ? error.getCause() : error).printStackTrace(out);
                finish(1);
            }
            hooks.forEach(Runnable::run);
            lastOutput = output;
        }

        void finish(int code) {
            if (output == null) {
                output = printed.toString().replaceAll("[ \t]+", " ").replaceAll("(?m)^ | $", "");
                status = code;
            }
        }
    }

    static void execute(String[] words, String input) throws Exception {
        switch (words[0]) {
            case "write":
                Files.writeString(Path.of(words[1]), input);
                break;
            case "save":
                Files.writeString(Path.of(words[1]), lastOutput.lines().filter(line -> line.startsWith("{")).findFirst().orElseThrow());
                break;
            case "begin":
                Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "transactional.id", words[1], "transaction.timeout.ms", 600_000);
                producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
                producer.initTransactions();
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(words[2], 0, null, input.trim())).get();
                break;
            case "commit":
                producer.commitTransaction();
                producer.close();
                break;
            default:
                List<String> arguments = new ArrayList<>(List.of(words).subList(1, words.length));
                // Only this tool takes the option after its subcommand.
                arguments.addAll(words[0].equals("cluster") ? 1 : 0, List.of("--bootstrap-server", bootstrap));
                Class.forName(CLASSES.get(words[0])).getMethod("main", String[].class).invoke(null, (Object) arguments.toArray(new String[0]));
        }
    }
}
