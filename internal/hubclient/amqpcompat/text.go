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
	case codeChar:
		return string(rune(binary.BigEndian.Uint32(value))), true //nolint:gosec // Invalid values become U+FFFD.
	case codeDecimal32:
		return decimal(value, 8, 101), true
	case codeDecimal64:
		return decimal(value, 10, 398), true
	case codeDecimal128:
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

	// The five bits after the sign select the form. If they begin with 11, the exponent comes two bits later, and the
	// stored significand is preceded by the implied bits 100.
	storedBits := uint(8*len(value) - 1 - exponentBits)
	var implied int64
	switch {
	case value[0]&0x7c == 0x7c:
		return "NaN"
	case value[0]&0x78 == 0x78:
		return sign + "Infinity"
	case value[0]&0x60 == 0x60:
		storedBits -= 2
		implied = 0b100
	}

	all := new(big.Int).SetBytes(value)
	exponent := int(new(big.Int).Rsh(all, storedBits).Int64()&(1<<exponentBits-1)) - bias
	significand := new(big.Int).Lsh(big.NewInt(implied), storedBits)
	for i := range int(storedBits) {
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
