package codec

import (
	"errors"
	"slices"
	"testing"
)

// List allocates once for an ordinary list, and little for a damaged length.
func TestMemoryOfList(t *testing.T) {
	var list []int
	decode := func(encoded []byte) error {
		in := Decoder(encoded)
		list = nil
		List(&in, &list, func(n *int) { Number(&in, n) })
		return in.End()
	}

	ordinary := append(AppendNumbers(nil, 1000), make([]byte, 1000)...)
	var err error
	allocations := testing.AllocsPerRun(10, func() { err = decode(ordinary) })
	if err != nil || len(list) != 1000 || allocations > 2 { // the race detector adds one
		t.Errorf("decoded %d elements with %v allocations and the error %v", len(list), allocations, err)
	}

	damaged := append(AppendNumbers(nil, int64(1)<<30), slices.Repeat([]byte{0xff}, 100*maxReserved)...)
	if err := decode(damaged); !errors.Is(err, ErrCorrupt) || cap(list) > 2*maxReserved {
		t.Errorf("a damaged list has memory for %d elements, and the error %v", cap(list), err)
	}
}

// An unused addition takes no space, unless a later one is used.
func TestAdditions(t *testing.T) {
	code := func(c *Coder, fields *[2]int) {
		group := func(n *int) Addition { return Addition{Used: *n != 0, Code: func(c *Coder) { Number(c, n) }} }
		Additions(c, group(&fields[0]), group(&fields[1]))
	}
	for want, size := range map[[2]int]int{{0, 0}: 0, {1, 0}: 1, {0, 2}: 2, {1, 2}: 2} {
		var out Coder
		code(&out, &want)
		if len(out.Encoded()) != size {
			t.Errorf("%v has %d bytes, want %d", want, len(out.Encoded()), size)
		}
		var got [2]int
		in := Decoder(out.Encoded())
		code(&in, &got)
		if err := in.End(); err != nil || got != want {
			t.Errorf("decoded %v with the error %v, want %v", got, err, want)
		}
	}
}
