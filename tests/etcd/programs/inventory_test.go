package programs

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// inventory describes the objects of a Kubernetes cluster, omitting anything that depends on time or chance. Each key
// has the form "object: field = value". It is counted, because the pods of a deployment differ only in such details.
type inventory map[string]int

var (
	// Only the existence of these fields is compared: times, random IDs, the API server's certificate and port, and the
	// node and address of a pod, which depend on the order of events. So does a node's annotation ttl, which reflects the
	// number of nodes that the controller had seen when it processed this one.
	varyingField = regexp.MustCompile(`(Time|Timestamp|\.(startedAt|resourceVersion|uid|holderIdentity|` +
		`ca\.crt|client-ca-file|targetPort|nodeName|io/ttl|podIP|podIPs\[\]\.ip))$`)
	// The names of pods and of their volumes end in five random characters.
	randomName = regexp.MustCompile(`^(app-\d+-\w+-|kube-api-access-)\w{5}$`)
)

// inventory reads all objects, except for reports on the run itself: events, and the health of components.
func (k *kubernetes) inventory() inventory {
	k.Helper()
	resources := slices.DeleteFunc(strings.Fields(k.retryCtl("api-resources", "--verbs=list", "--output=name")),
		func(name string) bool { return strings.HasPrefix(name, "events") || name == "componentstatuses" })
	var list struct{ Items []map[string]any }
	text := k.retryCtl("get", strings.Join(resources, ","), "--all-namespaces", "--output=json")
	if err := json.Unmarshal([]byte(text), &list); err != nil || len(list.Items) == 0 {
		k.Fatal("could not read the objects: ", err)
	}
	k.Logf("%d objects", len(list.Items))
	all := inventory{}
	for _, object := range list.Items {
		metadata := object["metadata"].(map[string]any)
		namespace, _ := metadata["namespace"].(string)
		all.add(fmt.Sprintf("%s %s/%s: ", object["kind"], namespace, withoutRandomSuffix(metadata["name"])), object)
	}
	return all
}

// add adds the fields of a JSON value. It ignores the order of lists.
func (all inventory) add(path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for name, field := range value {
			all.add(path+"."+name, field)
		}
	case []any:
		for _, element := range value {
			all.add(path+"[]", element)
		}
	default:
		if !varyingField.MatchString(path) {
			path += " = " + withoutRandomSuffix(value)
		}
		all[path]++
	}
}

func withoutRandomSuffix(value any) string {
	return randomName.ReplaceAllString(fmt.Sprint(value), "$1")
}

func compareInventories(t *testing.T, onPontoon, onEtcd inventory) {
	t.Helper()
	both := maps.Clone(onPontoon)
	maps.Copy(both, onEtcd)
	var differences []string
	for _, field := range slices.Sorted(maps.Keys(both)) {
		if got, want := onPontoon[field], onEtcd[field]; got != want {
			differences = append(differences, fmt.Sprintf("%d times on Pontoon, %d on etcd: %.300s", got, want, field))
		}
	}
	if n := len(differences); n > 0 {
		t.Errorf("%d of %d fields differ:\n%s", n, len(both), strings.Join(differences[:min(n, 100)], "\n"))
	}
}
