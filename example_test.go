package tenure_test

import (
	"fmt"

	"github.com/tenure-go/tenure"
)

// A handler resumes after its partition's position, whether or not there is a checkpoint.
func ExamplePosition() {
	var none tenure.Position
	for _, position := range []tenure.Position{none, tenure.At(41).WithOffset("4096")} {
		fmt.Printf("next event: %d, offset: %q\n", position.SequenceNumber()+1, position.Offset())
	}
	// Output:
	// next event: 0, offset: ""
	// next event: 42, offset: "4096"
}

// ParseGroup accepts the names that the tenure command takes.
func ExampleParseGroup() {
	group, err := tenure.ParseGroup("orders/billing")
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(group.Namespace, group.Stream, group.Name)
	fmt.Println(group == tenure.NewGroup("orders", "billing"))
	// Output:
	// local orders billing
	// true
}
