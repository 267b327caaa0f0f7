package cli

import (
	"strconv"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/tenure-go/tenure/internal/trim"
)

// UseDecimal makes the integer flags of a command and its subcommands decimal. pflag parses them like Go's literals, so
// 010 would mean 8.
func UseDecimal(command *cobra.Command) {
	wrap := func(flag *pflag.Flag) {
		if kind := flag.Value.Type(); kind == "int" || kind == "int64" {
			flag.Value = decimal{flag.Value}
		}
	}

	command.Flags().VisitAll(wrap)
	command.PersistentFlags().VisitAll(wrap)

	for _, child := range command.Commands() {
		UseDecimal(child)
	}
}

// decimal is an integer flag in base 10.
type decimal struct{ pflag.Value }

// Set accepts surrounding white space, such as that of "wc -l" on macOS.
//
//nolint:wrapcheck // pflag names the flag and the value.
func (d decimal) Set(text string) error {
	n, err := strconv.ParseInt(trim.Space(text), 10, 64)
	if err != nil {
		return err
	}

	return d.Value.Set(strconv.FormatInt(n, 10))
}
