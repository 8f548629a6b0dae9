package etcdapi

import (
	"bytes"
	"encoding/json"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// decodeJSON decodes a request. Like etcd 3.4 and 3.5, it ignores unknown fields, and line breaks in base64, which Ruby
// and the command base64 insert.
//
// protojson skips line breaks too, but counts them when it decides whether to expect padding. So it either returns the
// right bytes or fails, and only a request that has failed needs a second look.
func decodeJSON(text []byte, m proto.Message) error {
	options := protojson.UnmarshalOptions{DiscardUnknown: true}
	err := options.Unmarshal(text, m)
	if err == nil || !bytes.Contains(text, []byte(`\`)) { // JSON has to escape line breaks
		return err
	}

	var fields any
	in := json.NewDecoder(bytes.NewReader(text))
	in.UseNumber() // a float64 would round lease IDs
	if err := in.Decode(&fields); err != nil {
		return err
	}
	removeLineBreaks(fields, m.ProtoReflect().Descriptor())
	text, err = json.Marshal(fields)
	if err != nil {
		return err
	}
	return options.Unmarshal(text, m)
}

var withoutLineBreaks = strings.NewReplacer("\r", "", "\n", "")

// removeLineBreaks changes all fields of bytes in a message, or a list of messages, that package json has decoded.
// Fields of text, such as passwords, keep their line breaks.
func removeLineBreaks(message any, d protoreflect.MessageDescriptor) {
	switch message := message.(type) {
	case []any:
		for _, element := range message {
			removeLineBreaks(element, d)
		}
	case map[string]any:
		for name, value := range message {
			field := d.Fields().ByJSONName(name)
			if field == nil {
				field = d.Fields().ByTextName(name)
			}
			text, isString := value.(string)
			switch {
			case field == nil:
			case field.Message() != nil:
				removeLineBreaks(value, field.Message())
			case field.Kind() == protoreflect.BytesKind && isString:
				message[name] = withoutLineBreaks.Replace(text)
			}
		}
	}
}
