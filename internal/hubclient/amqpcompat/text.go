package amqpcompat

import (
	"encoding/binary"
	"math/big"
	"strconv"
	"strings"
)

// textOf returns the text of a value whose type the SDK does not support: a char or a decimal.
func textOf(code byte, value []byte) (text string, unsupported bool) {
	switch code {
	case 0x73:
		return string(rune(binary.BigEndian.Uint32(value))), true //nolint:gosec // Invalid values become U+FFFD.
	case 0x74:
		return decimal(value, 8, 101), true
	case 0x84:
		return decimal(value, 10, 398), true
	case 0x94:
		return decimal(value, 14, 6176), true
	}

	return "", false
}

// plainZeros is the maximum number of zeros for writing a decimal without an exponent.
const plainZeros = 40

// decimal returns the text of an IEEE 754 decimal with a binary significand: the sign, the exponent and the
// significand.
func decimal(value []byte, exponentBits, bias int) string {
	sign := strings.Repeat("-", int(value[0]>>7))
	rest := uint(8*len(value) - 1 - exponentBits)
	implied := int64(0)
	switch {
	case value[0]&0x7c == 0x7c:
		return "NaN"
	case value[0]&0x78 == 0x78:
		return sign + "Infinity"
	case value[0]&0x60 == 0x60:
		rest, implied = rest-2, 4 // the significand has three bits more, 100
	}

	all := new(big.Int).SetBytes(value)
	exponent := int(new(big.Int).Rsh(all, rest).Int64()&(1<<exponentBits-1)) - bias
	significand := new(big.Int).Lsh(big.NewInt(implied), rest)
	for i := range int(rest) {
		significand.SetBit(significand, i, all.Bit(i))
	}

	switch {
	case exponent == 0:
		return sign + significand.String()
	case exponent < 0 && exponent >= -plainZeros:
		power := new(big.Int).Exp(big.NewInt(10), big.NewInt(int64(-exponent)), nil)
		return sign + new(big.Rat).SetFrac(significand, power).FloatString(-exponent)
	}

	return sign + significand.String() + "E" + strconv.Itoa(exponent)
}
