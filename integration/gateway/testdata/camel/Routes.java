import com.azure.messaging.eventhubs.checkpointstore.blob.BlobCheckpointStore;
import com.azure.messaging.eventhubs.models.Checkpoint;
import com.azure.storage.blob.BlobContainerClientBuilder;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.camel.Exchange;
import org.apache.camel.builder.RouteBuilder;
import org.apache.camel.main.Main;
import reactor.core.publisher.Mono;

/**
 * A consumer with Camel's component for Event Hubs. It prints the lines "handled" of ../../doc.go. The tests insert the
 * bean of docs/blob-gateway/clients.md#camel, and pass its options for the endpoint as the argument.
 */
public class Routes {
    public static void main(String[] args) throws Exception {
        String hub = System.getenv("EVENTHUB_CONNECTION_STRING");
        Main main = new Main();

        // BEAN

        main.configure().addRoutesBuilder(new RouteBuilder() {
            @Override
            public void configure() {
                from("azure-eventhubs:?connectionString=RAW(" + hub + ")&" + args[0]).process(Routes::handle);
            }
        });
        main.run();
    }

    private static void handle(Exchange exchange) throws InterruptedException {
        Object partition = exchange.getIn().getHeader("CamelAzureEventHubsPartitionId");
        Object n = exchange.getIn().getHeader("CamelAzureEventHubsSequenceNumber");
        System.out.println("{\"kind\":\"handled\",\"partition\":\"" + partition + "\",\"n\":" + n + "}");

        while (Files.exists(Path.of(System.getenv("HOLD")))) {
            Thread.sleep(50);
        }
    }
}
