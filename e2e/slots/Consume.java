import io.debezium.embedded.Connect;
import io.debezium.engine.DebeziumEngine;
import java.util.Properties;
import org.apache.kafka.connect.data.Struct;

/**
 * Runs Debezium with the properties on standard input, and prints each change. It dies without any
 * cleanup after a number of changes, or at the row with an id: Consume COUNT ID
 */
public class Consume {
    private static int count;

    public static void main(String[] args) throws Exception {
        var properties = new Properties();
        properties.load(System.in);
        DebeziumEngine.create(Connect.class).using(properties).notifying((events, committer) -> {
            for (var event : events) {
                var change = (Struct) event.value().value();
                var kind = change.getString("op");
                int id = change.getStruct(kind.equals("d") ? "before" : "after").getInt32("id");
                long position = change.getStruct("source").getInt64("lsn");
                System.out.println("change " + kind + " " + id + " " + position);
                if (++count == Integer.parseInt(args[0]) || id == Integer.parseInt(args[1])) {
                    Runtime.getRuntime().halt(0);
                }
                committer.markProcessed(event);
            }
            committer.markBatchFinished();
        }).build().run();
        System.exit(1);
    }
}
