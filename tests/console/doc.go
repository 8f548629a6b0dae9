// Package console tests the web console in Chromium, and pontoon demo. All its tests require the build tag long.
package console
