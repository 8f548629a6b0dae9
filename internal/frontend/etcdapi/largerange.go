package etcdapi

import (
	"bufio"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// Kubernetes lists 10,000 objects of any size in one call, so a response can be as large as all data, and a copy of it
// would not fit in memory. A large range is therefore sent straight from the store's values, which never change. It
// reserves only the rest, so a slow reader delays no other. A frontend.Pin limits the old values that it keeps alive.

const (
	largeRange  = 1 << 20 // bytes
	copiedValue = 256     // bytes; sharing a shorter value would save nothing
)

// Field numbers in pb.RangeResponse and mvccpb.KeyValue.
const (
	kvsField   = 2
	valueField = 5
)

// isLargeRange reports whether a message of the given size is sent in parts.
func isLargeRange(m proto.Message, size int) bool {
	_, isRange := m.(*pb.RangeResponse)
	return isRange && size > largeRange
}

// rangeMemory returns the bytes that sending a large range of the given size needs, apart from the store's values.
func rangeMemory(r *pb.RangeResponse, size int64, isJSON bool) int64 {
	largest := 0
	for _, e := range r.Kvs {
		largest = max(largest, len(e.Key)+len(e.Value))
		if len(e.Value) > copiedValue {
			size += entryBytes - int64(len(e.Value))
		}
	}
	if isJSON { // the entries stay in Memory.Results
		return smallResponse + textFactor*int64(largest)
	}
	return size + messageBytes
}

// encodeRange encodes a response as parts, which include the store's values, followed by last. It removes these values
// from r.
func encodeRange(r *pb.RangeResponse) (parts mem.BufferSlice, last []byte, err error) {
	for _, e := range r.Kvs {
		last = protowire.AppendTag(last, kvsField, protowire.BytesType)
		last = protowire.AppendVarint(last, uint64(proto.Size(e)))
		var shared []byte
		if len(e.Value) > copiedValue {
			shared = e.Value
			e.Value = nil
		}
		options := proto.MarshalOptions{UseCachedSize: shared == nil} // if e has not changed since proto.Size
		last, err = options.MarshalAppend(last, e)
		if err != nil {
			return nil, nil, err
		}

		switch {
		case shared != nil: // fields may come in any order
			last = protowire.AppendTag(last, valueField, protowire.BytesType)
			last = protowire.AppendVarint(last, uint64(len(shared)))
			parts = append(parts, mem.SliceBuffer(last), mem.SliceBuffer(shared))
			last = nil
		case len(last) > smallResponse: // so that the buffer does not keep growing
			parts = append(parts, mem.SliceBuffer(last))
			last = nil
		}
	}
	rest := &pb.RangeResponse{Header: r.Header, More: r.More, Count: r.Count}
	last, err = proto.MarshalOptions{}.MarshalAppend(last, rest)
	return parts, last, err
}

// writeRange writes a response with a header and at least one entry as JSON, one entry at a time.
func writeRange(w io.Writer, r *pb.RangeResponse) error {
	text, err := jsonOptions.MarshalAppend([]byte(`{"header":`), r.Header)
	if err != nil {
		return err
	}
	text = append(text, `,"kvs":[`...)
	out := bufio.NewWriterSize(w, smallResponse)
	for _, e := range r.Kvs {
		text, err = jsonOptions.MarshalAppend(text, e)
		if err != nil {
			return err
		}
		if _, err := out.Write(text); err != nil {
			return err
		}
		text = append(text[:0], ',')
	}

	rest, err := jsonOptions.Marshal(&pb.RangeResponse{More: r.More, Count: r.Count})
	if err != nil {
		return err
	}
	if _, err := out.WriteString("]," + string(rest[len("{"):])); err != nil {
		return err
	}
	return out.Flush()
}
