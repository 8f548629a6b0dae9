// Package testserver replaces k8s.io/apiserver/pkg/storage/etcd3/testserver, which starts etcd for Kubernetes' storage
// tests. This one starts Pontoon.
package testserver

import (
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"

	"pontoon/pontoontest"
	"pontoon/tests/etcd/node"
)

// T is the test that owns the server.
type T = pontoontest.T

// RunEtcd starts Pontoon and returns a client for it. The client counts its requests, which some tests check.
// Changes to etcd's configuration have no effect.
func RunEtcd(t T, _ ...func(*embed.Config)) *kubernetes.Client {
	t.Helper()
	client, err := kubernetes.New(clientv3.Config{
		Endpoints:   []string{node.Start(t)},
		DialTimeout: 10 * time.Second,
		Logger:      zap.NewNop(),
	})
	if err != nil {
		t.Fatalf("could not create a client: %v", err)
	}
	lists := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.Kubernetes, client.KV = lists, storagetesting.NewKVRecorder(client.KV, lists)
	return client
}
