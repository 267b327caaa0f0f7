package billing;

import com.azure.spring.messaging.AzureHeaders;
import com.azure.spring.messaging.checkpoint.Checkpointer;
import java.util.function.Consumer;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.messaging.Message;

/**
 * A consumer with Spring Cloud Stream's binder for Event Hubs. It prints the lines "started", "handled" and
 * "checkpointed" of ../../doc.go. All its settings are in the properties files.
 */
@SpringBootApplication
public class Application {
    /** The body of the simulated hub's events. */
    public record Event(String partition, long n) {}

    public static void main(String[] args) {
        System.out.println("{\"kind\":\"started\",\"pid\":" + ProcessHandle.current().pid() + "}");
        SpringApplication.run(Application.class, args);
    }

    @Bean
    Consumer<Message<Event>> consume() {
        return message -> handle(message, message.getPayload());
    }

    /** Reads the second hub of the profile "hubs", and reports its partitions as "refunds/0" and so on. */
    @Bean
    Consumer<Message<Event>> refund() {
        return message -> {
            Event event = message.getPayload();
            handle(message, new Event("refunds/" + event.partition(), event.n()));
        };
    }

    private static void handle(Message<?> message, Event event) {
        report("handled", event);
        message.getHeaders().get(AzureHeaders.CHECKPOINTER, Checkpointer.class).success().block();
        report("checkpointed", event);
    }

    private static void report(String kind, Event event) {
        System.out.println(
            "{\"kind\":\"" + kind + "\",\"partition\":\"" + event.partition() + "\",\"n\":" + event.n() + "}");
    }
}
