// This program reads, writes and watches keys in Pontoon. It uses package client, which retries requests, switches to
// another member if one fails, and also provides transactions, locks and leader election.
//
// Save it as pontoon.go in a new directory, and run these commands there. Replace $HOME/pontoon with the path to your
// clone of Pontoon, which you need because no release has been published yet.
//
//	go mod init example
//	go mod edit -require=pontoon@v0.0.0 -replace=pontoon=$HOME/pontoon && go get pontoon/client@v0.0.0
//	go run pontoon.go put app/color blue
//	go run pontoon.go get app/color
//	go run pontoon.go watch app/
//
// PONTOON_ENDPOINTS lists the members' client addresses. If the members use TLS, set PONTOON_CA to their CA certificate
// file (pontoon ca), and PONTOON_TOKEN to an access token.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"pontoon/client"
)

func main() {
	log.SetFlags(0)
	endpoints := cmp.Or(os.Getenv("PONTOON_ENDPOINTS"), "127.0.0.1:9121,127.0.0.1:12380,127.0.0.1:22380")
	c, err := client.New(client.Options{
		Endpoints: strings.Split(endpoints, ","),
		CAFile:    os.Getenv("PONTOON_CA"),
		Token:     os.Getenv("PONTOON_TOKEN"),
		OnRetry:   func(err error) { log.Printf("%v; retrying", err) },
	})
	if err != nil {
		log.Fatal(err)
	}

	ctx := context.Background()
	args := os.Args[1:]
	switch {
	case len(args) == 3 && args[0] == "put":
		_, err = c.Put(ctx, args[1], []byte(args[2]), nil)
	case len(args) == 2 && args[0] == "get":
		err = get(ctx, c, args[1])
	case len(args) == 2 && args[0] == "watch":
		err = watch(ctx, c, args[1])
	default:
		log.Fatal("usage: go run pontoon.go put KEY VALUE | get KEY | watch PREFIX")
	}
	if err != nil {
		log.Fatal(err)
	}
}

// get prints the value of a key.
func get(ctx context.Context, c *client.Client, key string) error {
	entry, err := c.Get(ctx, key, nil)
	if err != nil {
		return err
	}
	_, err = os.Stdout.Write(entry.Value)
	return err
}

// watch prints the keys that have the prefix, and then each change.
func watch(ctx context.Context, c *client.Client, prefix string) error {
	for change, err := range c.Watch(ctx, client.Range{Prefix: prefix}, &client.WatchOptions{Initial: true}) {
		if err != nil {
			return err
		}
		for _, event := range change.Events {
			fmt.Printf("%s %s %s\n", event.Type, event.Entry.Key, event.Entry.Value)
		}
	}
	return nil
}
