// Package failing has a test that fails, and output that the go command attributes to one that passes.
package failing

import (
	"fmt"
	"testing"
)

func TestPasses(t *testing.T) {
	t.Log("a detail\nin two lines")
	fmt.Println("output of another goroutine")
}

func TestFails(t *testing.T) { t.Error("wrong owner") }
