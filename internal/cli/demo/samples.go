package demo

import (
	"context"
	"fmt"
	"time"

	"pontoon/client"
	"pontoon/internal/base/wait"
)

// The sample data models an online shop.

// deletedFolder is the prefix of the keys that the demo deletes, so that there is a mistake to undo.
const deletedFolder = "routes/"

const readme = `This is sample data for an online shop. Change whatever you like.

config/     Settings. config/checkout has several versions.
flags/      Feature flags.
services/   Running instances. Each key has a lease, which the demo renews.
routes/     Deleted by mistake! To bring it back, open "Recent changes and
            undo", find the delete, and click "Undo".
`

// sampleChanges are applied in order, each as one transaction.
var sampleChanges = [][]client.Op{
	{put("README", readme)},
	{
		put("config/checkout", checkoutConfig("acmepay", 5000, 1)),
		put("config/database", "host = db.shop.internal\nport = 5432\npool_size = 20\n"),
		put("config/log-level", "info"),
		put("config/mail/sender", "orders@shop.example"),
		put("config/mail/server", "smtp.shop.internal:587"),
		put("config/search", `{"languages": ["en", "de", "fr"], "page_size": 24}`),
	},
	{
		put("flags/dark-mode", "on"),
		put("flags/free-shipping", "off"),
		put("flags/gift-cards", "on"),
		put("flags/new-checkout", "off"),
		put("flags/recommendations", "25%"),
	},
	{put("config/checkout", checkoutConfig("acmepay", 2000, 3))},
	{
		put(deletedFolder+"account", "web"),
		put(deletedFolder+"cart", "checkout"),
		put(deletedFolder+"home", "web"),
		put(deletedFolder+"payment", "checkout"),
		put(deletedFolder+"products", "search"),
	},
	{put("config/database", "host = db.shop.internal\nport = 5432\npool_size = 50\n")},
	{put("flags/new-checkout", "on")},
	{put("config/checkout", checkoutConfig("fastpay", 2000, 3))},
	{{Delete: &client.Range{Prefix: deletedFolder}}},
}

// sampleServices stay registered while the demo is running.
var sampleServices = []struct{ key, address string }{
	{"services/checkout/1", "10.0.2.11:8080"},
	{"services/checkout/2", "10.0.2.12:8080"},
	{"services/search/1", "10.0.3.11:9200"},
	{"services/web/1", "10.0.1.11:8080"},
	{"services/web/2", "10.0.1.12:8080"},
}

const serviceTTL = 30 * time.Second

func put(key, value string) client.Op { return client.Op{Put: key, Value: []byte(value)} }

func checkoutConfig(provider string, timeoutMS, retries int) string {
	const format = `{
  "currency": "EUR",
  "provider": %q,
  "timeout_ms": %d,
  "retries": %d
}
`
	return fmt.Sprintf(format, provider, timeoutMS, retries)
}

// addSamples waits for the cluster, and keeps the services registered until ctx is canceled. It writes the other
// samples only to an empty store, so that --keep preserves the user's changes, and reports whether it did.
func addSamples(ctx context.Context, c *client.Client) (written bool, err error) {
	empty, err := isEmpty(ctx, c)
	if err != nil {
		return false, err
	}
	for _, service := range sampleServices {
		// Register fails if the user takes over the key or turns on authentication. The demo works without the service.
		go func() { _ = c.Register(ctx, service.key, []byte(service.address), serviceTTL) }()
	}
	if !empty {
		return false, nil
	}

	for _, ops := range sampleChanges {
		if _, err := c.Txn(ctx, client.Txn{Then: ops}); err != nil {
			return false, fmt.Errorf("could not write the sample data: %w", err)
		}
	}
	return true, nil
}

// isEmpty reports whether the store has no keys. It retries until the members have started or ctx is canceled.
func isEmpty(ctx context.Context, c *client.Client) (bool, error) {
	for {
		list, err := c.List(ctx, client.Range{}, &client.ListOptions{Limit: 1})
		if err == nil {
			return len(list.Items) == 0, nil
		}
		if err := wait.Sleep(ctx, interval); err != nil {
			return false, err
		}
	}
}
