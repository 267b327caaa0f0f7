import com.azure.messaging.eventhubs.EventData;
import com.azure.messaging.eventhubs.EventProcessorClient;
import com.azure.messaging.eventhubs.EventProcessorClientBuilder;
import com.azure.messaging.eventhubs.checkpointstore.blob.BlobCheckpointStore;
import com.azure.messaging.eventhubs.models.EventPosition;
import com.azure.messaging.eventhubs.models.PartitionContext;
import com.azure.storage.blob.BlobContainerClientBuilder;
import com.azure.storage.blob.models.BlobStorageException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.locks.LockSupport;

/**
 * A consumer with the SDK for Java, as described in ../../doc.go. Its argument selects the handler: "event", whose
 * checkpoints have no offset, or "batch".
 */
public final class Consumer {
    private static final Path HOLD = Path.of(System.getenv("HOLD"));

    public static void main(String[] args) {
        System.out.println("{\"kind\":\"started\",\"pid\":" + ProcessHandle.current().pid() + "}");
        EventProcessorClientBuilder builder = new EventProcessorClientBuilder()
            .connectionString(System.getenv("EVENTHUB_CONNECTION_STRING"))
            .consumerGroup("$Default")
            .checkpointStore(new BlobCheckpointStore(new BlobContainerClientBuilder()
                .connectionString(System.getenv("AZURE_STORAGE_CONNECTION_STRING"))
                .containerName("checkpoints")
                .buildAsyncClient()))
            .loadBalancingUpdateInterval(Duration.ofSeconds(2))
            .partitionOwnershipExpirationInterval(Duration.ofHours(1))
            .processError(context -> System.err.println(
                "partition " + context.getPartitionContext().getPartitionId() + ": " + context.getThrowable()));
        if (System.getenv("START").equals("earliest")) {
            builder.initialPartitionEventPosition(partition -> EventPosition.earliest());
        }
        if (args[0].equals("batch")) {
            builder.processEventBatch(
                batch -> handle(batch.getPartitionContext(), batch.getEvents().get(0), batch::updateCheckpoint), 1);
        } else {
            builder.processEvent(
                context -> handle(context.getPartitionContext(), context.getEventData(), context::updateCheckpoint));
        }
        EventProcessorClient processor = builder.buildEventProcessorClient();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            processor.stop();
            Runtime.getRuntime().halt(0); // After SIGTERM, the JVM would exit with 143.
        }));
        processor.start();
    }

    private static void handle(PartitionContext partition, EventData event, Runnable checkpoint) {
        String position = "\"partition\":\"" + partition.getPartitionId() + "\",\"n\":" + event.getSequenceNumber();
        report("handled", position);
        if (Files.exists(HOLD)) {
            report("holding", position);
            while (Files.exists(HOLD)) {
                LockSupport.parkNanos(Duration.ofMillis(20).toNanos());
            }
        }
        try {
            checkpoint.run();
        } catch (RuntimeException e) {
            int status = e instanceof BlobStorageException storage ? storage.getStatusCode() : 0;
            report("rejected", position + ",\"status\":" + status);
            throw e;
        }
        report("checkpointed", position);
    }

    private static void report(String kind, String fields) {
        System.out.println("{\"kind\":\"" + kind + "\"," + fields + "}");
    }
}
