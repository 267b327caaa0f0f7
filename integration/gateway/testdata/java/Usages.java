import com.azure.messaging.eventhubs.EventHubClientBuilder;
import com.azure.messaging.eventhubs.EventHubConsumerClient;
import com.azure.messaging.eventhubs.EventProcessorClient;
import com.azure.messaging.eventhubs.models.EventContext;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicBoolean;

/** Variations of Consumer, after the SDK's samples and documentation. The argument selects one. */
public final class Usages {
    public static void main(String[] args) throws InterruptedException {
        switch (args[0]) {
            case "health-check" -> healthCheck();
            case "every-fifth-event" -> everyFifthEvent();
            case "stop-and-start" -> stopAndStart();
            case "fail-once" -> failOnce();
            default -> throw new IllegalArgumentException(args[0]);
        }
    }

    private static void healthCheck() throws InterruptedException {
        EventHubConsumerClient hub = new EventHubClientBuilder()
            .connectionString(Consumer.HUB).consumerGroup("$Default").buildConsumerClient();
        Consumer.start(Consumer.builder().processEvent(Consumer::handle));

        // The processor converts the names to lower case, but the store does not.
        while (true) {
            List<Double> ages = Consumer.STORE
                .listOwnership(hub.getFullyQualifiedNamespace(), hub.getEventHubName(), "$default")
                .filter(ownership -> !ownership.getOwnerId().isEmpty())
                .map(ownership -> (System.currentTimeMillis() - ownership.getLastModifiedTime()) / 1000.0)
                .collectList()
                .block();
            Consumer.report("health", "\"ages\":" + ages);
            Thread.sleep(500);
        }
    }

    private static void everyFifthEvent() {
        Consumer.start(Consumer.builder().processEvent(context -> {
            if (context.getEventData().getSequenceNumber() % 5 == 4) {
                Consumer.handle(context);
            } else {
                reportHandled(context);
            }
        }));
    }

    private static void stopAndStart() throws InterruptedException {
        CountDownLatch firstRun = new CountDownLatch(20);
        EventProcessorClient processor = Consumer.start(Consumer.builder().processEvent(context -> {
            Consumer.handle(context);
            firstRun.countDown();
        }));

        firstRun.await();
        processor.stop();
        System.out.println("{\"kind\":\"stopped\"}");
        processor.start();
    }

    private static void failOnce() {
        AtomicBoolean failed = new AtomicBoolean();
        Consumer.start(Consumer.builder().processEvent(context -> {
            boolean isChosen = context.getPartitionContext().getPartitionId().equals("0")
                && context.getEventData().getSequenceNumber() == 5;
            if (isChosen && !failed.getAndSet(true)) {
                reportHandled(context);
                throw new IllegalStateException("the database is unavailable");
            }
            Consumer.handle(context);
        }));
    }

    private static void reportHandled(EventContext context) {
        Consumer.report("handled", Consumer.fields(context.getPartitionContext(), context.getEventData()));
    }
}
