// Package testserver takes the place of the one in Kubernetes' storage tests. Where that embeds
// etcd, this runs the program in STORAGE_SERVER, once for each test.
package testserver

import (
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.uber.org/zap"
	recorders "k8s.io/apiserver/pkg/storage/testing"
)

// Config has the only setting that the tests change. Zero leaves the server's default.
type Config struct {
	WatchProgressNotifyInterval time.Duration
}

func NewTestConfig(testing.TB) *Config {
	return &Config{}
}

// RunEtcd returns a client of an empty store, with the recorders that the tests look for.
func RunEtcd(t testing.TB, config *Config) *kubernetes.Client {
	server := exec.Command(os.Getenv("STORAGE_SERVER"))
	if config != nil && config.WatchProgressNotifyInterval > 0 {
		server.Args = append(server.Args, config.WatchProgressNotifyInterval.String())
	}
	server.Stderr = os.Stderr
	input, err := server.StdinPipe()
	check(t, err)
	output, err := server.StdoutPipe()
	check(t, err)
	check(t, server.Start())
	t.Cleanup(func() {
		input.Close()
		server.Wait()
	})
	var url string
	_, err = fmt.Fscanln(output, &url)
	check(t, err)
	client, err := kubernetes.New(etcd.Config{Endpoints: []string{url}, Logger: zap.NewNop()})
	check(t, err)
	t.Cleanup(func() { client.Close() })
	client.KV = recorders.NewKVRecorder(client.KV)
	client.Kubernetes = recorders.NewKubernetesRecorder(client.Kubernetes)
	return client
}

func check(t testing.TB, err error) {
	if err != nil {
		t.Fatalf("can't start the store: %v", err)
	}
}
