package backupfile

import (
	"bufio"
	"bytes"
	"errors"
	"io"
)

// lineReader splits the data of src into lines. It holds one line at a time.
type lineReader struct {
	src          *bufio.Reader
	limit        int               // maximum bytes per line
	reserve      func(n int) error // called when buf grows or shrinks by n bytes
	keep         bool              // buf is reused for the next line instead of being released
	buf          []byte            // the last line, if it did not fit into the buffer of src
	unterminated bool              // the last line did not end with a line break
	err          error
}

// BufferSize is the number of bytes that a Reader buffers. Only longer lines need more memory.
const BufferSize = 32 << 10

var errLineTooLong = errors.New("the line is too long")

func newLineReader(src io.Reader, limit int) lineReader {
	return lineReader{src: bufio.NewReaderSize(src, BufferSize), limit: limit, reserve: func(int) error { return nil }}
}

// next returns the next line without its line break, which is optional in the last line. The line is valid until the
// next call. After an error, including io.EOF, all calls return the same error.
func (l *lineReader) next() (line []byte, err error) {
	if l.err != nil {
		return nil, l.err
	}
	line, l.err = l.read()
	line = bytes.TrimSuffix(line, []byte("\n"))
	if len(line) > l.limit {
		l.err = errLineTooLong
	}
	l.unterminated = l.err == io.EOF && len(line) > 0
	if l.unterminated {
		return line, nil
	}
	return line, l.err
}

// read reads up to a line break, but not much beyond the limit. The memory for a long line grows with the data that has
// arrived, and is released when the next line is read, unless keep is set.
func (l *lineReader) read() ([]byte, error) {
	if !l.keep {
		if err := l.reserve(-cap(l.buf)); err != nil {
			return nil, err
		}
		l.buf = nil
	}
	l.buf = l.buf[:0]
	for {
		part, err := l.src.ReadSlice('\n')
		if err != bufio.ErrBufferFull && len(l.buf) == 0 {
			return part, err
		}
		if len(l.buf)+len(part)+BufferSize > cap(l.buf) { // includes what is arriving in the buffer of src
			size := min(2*len(l.buf)+3*BufferSize, l.limit+BufferSize)
			if err := l.reserve(size - cap(l.buf)); err != nil {
				return nil, err
			}
			l.buf = append(make([]byte, 0, size), l.buf...)
		}
		l.buf = append(l.buf, part...)
		if err != bufio.ErrBufferFull || len(l.buf) > l.limit {
			return l.buf, err
		}
	}
}
