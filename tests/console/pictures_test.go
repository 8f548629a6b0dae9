//go:build long

package console

import (
	"flag"
	"os"
	"path/filepath"
	"testing"

	"github.com/chromedp/chromedp"

	"pontoon/tests/internal/harness"
)

var pictureDir = flag.String("console.pictures", "", "write the pictures of the documents to this `directory`")

const maxPictureBytes = 150 << 10

// The views of the demo that the documents show are legible. With -console.pictures, the test also saves them.
func TestPictures(t *testing.T) {
	t.Parallel()
	needChromium(t)
	d := startDemo(t)
	b := newTab(t, 1280, 764)
	b.open(d.address)
	b.waitForText("#verdict", "All three members are up")

	b.click("nav a", "Keys")
	b.clickRow("flags/\n") // the line break excludes values that mention the folder
	b.clickRow("config/\n")
	b.clickRow("fastpay") // the value of config/checkout; other rows also contain "checkout"
	b.waitForText("#history", "acmepay")
	b.picture("console.png")

	b.click("nav a", "Cluster")
	b.click("#demo button", "Stop the leader")
	b.waitForText("#demo", "ms, and none was lost")
	b.waitForText("#election", "is the leader in term")
	b.waitForText("#election", "votes for member")
	b.waitForText("#verdict", "2 of 3 members are up")
	b.picture("console-election.png")
}

// picture checks the page, and saves a screenshot if -console.pictures is set.
func (b *tab) picture(file string) {
	b.t.Helper()
	b.checkLegible()
	if *pictureDir == "" {
		return
	}
	png, err := chromedp.Run(b.ctx, chromedp.CaptureScreenshot())
	harness.Must(b.t, err)
	if len(png) > maxPictureBytes {
		b.t.Errorf("%s has %d bytes, too many for the README", file, len(png))
	}
	harness.Must(b.t, os.WriteFile(filepath.Join(*pictureDir, file), png, 0o644))
}
