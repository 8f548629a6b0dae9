package keyfiles

import (
	"bytes"
	"fmt"
	"regexp"
)

// upperControls matches the control characters that JSON encoders leave as they are. Terminals may obey them.
var upperControls = regexp.MustCompile(`[\x{80}-\x{9f}]`)

// controlStart is the first of the two bytes of each of these characters. The second one is the character's number.
const controlStart = 0xc2

// EscapeControls returns an equivalent JSON text in which the characters from U+0080 to U+009F are escaped.
func EscapeControls(json []byte) []byte {
	if bytes.IndexByte(json, controlStart) < 0 {
		return json
	}
	return upperControls.ReplaceAllFunc(json, func(c []byte) []byte { return fmt.Appendf(nil, `\u%04x`, c[1]) })
}
