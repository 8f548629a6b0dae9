package demo

import (
	"context"
	"fmt"
	"time"

	"pontoon/client"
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

// waitForCluster waits until the members are serving clients, and reports whether the store has no keys.
func waitForCluster(ctx context.Context, c *client.Client) (empty bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	list, err := c.List(ctx, client.Range{}, &client.ListOptions{Limit: 1}) // retries until the deadline
	if err != nil {
		return false, fmt.Errorf("could not read from the members: %w", err)
	}
	return len(list.Items) == 0, nil
}

// writeSamples writes all sample data except the services.
func writeSamples(ctx context.Context, c *client.Client) error {
	for _, ops := range sampleChanges {
		if _, err := c.Txn(ctx, client.Txn{Then: ops}); err != nil {
			return fmt.Errorf("could not write the sample data: %w", err)
		}
	}
	return nil
}

// register keeps a service registered until the demo ends. If that fails, for example because the user has turned on
// authentication, the demo continues without the service.
func (s *supervisor) register(key, address string) {
	err := s.client.Register(s.ctx, key, []byte(address), serviceTTL)
	if s.ctx.Err() == nil {
		s.do(func() { fmt.Fprintf(s.out, "\nThe demo has stopped renewing %s: %v\n", key, err) })
	}
}
