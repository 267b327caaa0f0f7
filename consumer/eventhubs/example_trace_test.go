package eventhubs_test

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/propagation"

	"github.com/tenure-go/tenure/consumer/eventhubs"
)

// withProducersTrace returns a context whose spans are children of the span that has sent the event.
func withProducersTrace(ctx context.Context, e eventhubs.Event) context.Context {
	carrier := propagation.MapCarrier{}
	for name, value := range e.Value.Properties {
		if text, is := value.(string); is {
			carrier[name] = text
		}
	}

	// Some of Azure's SDKs send only the older name.
	carrier["traceparent"] = cmp.Or(carrier["traceparent"], carrier["Diagnostic-Id"])

	return propagation.TraceContext{}.Extract(ctx, carrier)
}

// A handler's span continues the trace of the event's producer.
func Example_producersTrace() {
	handle := func(ctx context.Context, e eventhubs.Event) {
		ctx, span := otel.Tracer("orders").Start(withProducersTrace(ctx, e), "process")
		defer span.End()

		// This is the header that the handler's own requests would have.
		sent := propagation.MapCarrier{}
		propagation.TraceContext{}.Inject(ctx, sent)

		if parts := strings.Split(sent["traceparent"], "-"); len(parts) > 1 {
			fmt.Println("trace", parts[1])
		} else {
			fmt.Println("no trace to continue")
		}
	}

	for _, properties := range []map[string]any{
		{"traceparent": "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01", "attempt": 1},
		{"Diagnostic-Id": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"},
		{"traceparent": "malformed"},
		nil,
	} {
		received := &azeventhubs.ReceivedEventData{EventData: azeventhubs.EventData{Properties: properties}}
		handle(context.Background(), eventhubs.Event{Value: received})
	}
	// Output:
	// trace 4bf92f3577b34da6a3ce929d0e0e4736
	// trace 0af7651916cd43dd8448eb211c80319c
	// no trace to continue
	// no trace to continue
}
