import com.azure.messaging.eventhubs.EventData;
import com.azure.messaging.eventhubs.EventProcessorClient;
import com.azure.messaging.eventhubs.EventProcessorClientBuilder;
import com.azure.messaging.eventhubs.LoadBalancingStrategy;
import com.azure.messaging.eventhubs.checkpointstore.blob.BlobCheckpointStore;
import com.azure.messaging.eventhubs.models.EventContext;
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

    static final String HUB = System.getenv("EVENTHUB_CONNECTION_STRING");
    static final BlobCheckpointStore STORE = new BlobCheckpointStore(new BlobContainerClientBuilder()
        .connectionString(System.getenv("AZURE_STORAGE_CONNECTION_STRING"))
        .containerName("checkpoints")
        .buildAsyncClient());

    public static void main(String[] args) {
        if (args[0].equals("batch")) {
            start(builder().processEventBatch(
                batch -> handle(batch.getPartitionContext(), batch.getEvents().get(0), batch::updateCheckpoint), 1));
        } else {
            start(builder().processEvent(Consumer::handle));
        }
    }

    /** Returns a builder that lacks only the handler. */
    static EventProcessorClientBuilder builder() {
        EventProcessorClientBuilder builder = new EventProcessorClientBuilder()
            .connectionString(HUB)
            .consumerGroup("$Default")
            .checkpointStore(STORE)
            .loadBalancingUpdateInterval(seconds("INTERVAL"))
            .partitionOwnershipExpirationInterval(seconds("EXPIRATION"))
            .processPartitionInitialization(context -> report("opened", fields(context.getPartitionContext())))
            .processPartitionClose(context -> report("closed", fields(context.getPartitionContext())))
            .processError(context -> System.err.println(
                "partition " + context.getPartitionContext().getPartitionId() + ": " + context.getThrowable()));
        if (System.getenv("START").equals("earliest")) {
            builder.initialPartitionEventPosition(partition -> EventPosition.earliest());
        }
        if (System.getenv("ONE_PER_ROUND") != null) {
            builder.loadBalancingStrategy(LoadBalancingStrategy.BALANCED);
        }
        return builder;
    }

    /** Starts a processor that runs until SIGTERM. */
    static EventProcessorClient start(EventProcessorClientBuilder builder) {
        EventProcessorClient processor = builder.buildEventProcessorClient();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            processor.stop();
            Runtime.getRuntime().halt(0); // After SIGTERM, the JVM would exit with 143.
        }));

        report("started", "\"pid\":" + ProcessHandle.current().pid());
        processor.start();
        return processor;
    }

    static void handle(EventContext context) {
        handle(context.getPartitionContext(), context.getEventData(), context::updateCheckpoint);
    }

    private static void handle(PartitionContext partition, EventData event, Runnable checkpoint) {
        String position = fields(partition, event);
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

    private static Duration seconds(String variable) {
        return Duration.ofSeconds(Long.parseLong(System.getenv(variable)));
    }

    static String fields(PartitionContext partition) {
        return "\"partition\":\"" + partition.getPartitionId() + "\"";
    }

    static String fields(PartitionContext partition, EventData event) {
        return fields(partition) + ",\"n\":" + event.getSequenceNumber();
    }

    static void report(String kind, String fields) {
        System.out.println("{\"kind\":\"" + kind + "\"," + fields + "}");
    }
}
