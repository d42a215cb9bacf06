package browser

import (
	"bytes"
	"context"
	"fmt"
	"image"
	"image/color"
	"image/png"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"github.com/fencelock/fencelock/internal/test/require"
)

type browser struct {
	testing.TB
	ctx context.Context
}

func newBrowser(t testing.TB) *browser {
	t.Helper()
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.NoSandbox)
	ctx, cancel := chromedp.NewExecAllocator(context.Background(), options...)
	t.Cleanup(cancel)
	ctx, cancel = chromedp.NewContext(ctx)
	t.Cleanup(cancel)

	b := &browser{t, ctx}
	require.NoError(t, chromedp.Do(ctx)) // the browser ends with the context that started it
	return b
}

// do runs an action, with a timeout long enough for a slow machine.
func do[T any](b *browser, action chromedp.Action[T]) T {
	b.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, time.Minute)
	defer cancel()

	result, err := chromedp.Run(ctx, action)
	if err != nil {
		text, _ := chromedp.Run(b.ctx, chromedp.Evaluate[string](`document.body.innerText`))
		b.Fatalf("%v; the page says:\n%s", err, text)
	}
	return result
}

// open opens a page. It retries if the host's network interfaces change, as they do when other tests run.
func (b *browser) open(url string) {
	b.Helper()
	for end := time.Now().Add(time.Minute); ; {
		ctx, cancel := context.WithTimeout(b.ctx, time.Minute)
		_, err := chromedp.Run(ctx, chromedp.Navigate(url))
		cancel()
		if err == nil {
			return
		}
		if !strings.Contains(err.Error(), "ERR_NETWORK_CHANGED") || time.Now().After(end) {
			b.Fatal(err)
		}
	}
}

func (b *browser) click(selector string) {
	b.Helper()
	b.onElement(chromedp.Click(selector))
}

func (b *browser) typeInto(selector, text string) {
	b.Helper()
	b.onElement(chromedp.SendKeys(selector, text))
}

// onElement runs an action that looks up an element's ID, and then uses it. It retries if the ID has expired in
// between, which happens when an update replaces the element, and when the page finishes loading.
func (b *browser) onElement(action chromedp.Action[chromedp.Void]) {
	b.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, time.Minute)
	defer cancel()

	_, err := chromedp.Run(ctx, action)
	for err != nil && strings.Contains(err.Error(), "Could not find node with given id") {
		_, err = chromedp.Run(ctx, action)
	}
	require.NoError(b, err)
}

// awaitTrue waits for a JavaScript condition to hold, even across navigations.
func (b *browser) awaitTrue(condition string) {
	b.Helper()
	tick := time.Tick(50 * time.Millisecond)
	for end := time.Now().Add(time.Minute); time.Now().Before(end); <-tick {
		if held, err := chromedp.Run(b.ctx, chromedp.Evaluate[bool]("!!("+condition+")")); err == nil && held {
			return
		}
		if failed, _ := chromedp.Run(b.ctx, chromedp.Evaluate[bool](`document.querySelector("#main-frame-error") != null`)); failed {
			_, _ = chromedp.Run(b.ctx, chromedp.Reload()) // the networks have changed
		}
	}

	text, _ := chromedp.Run(b.ctx, chromedp.Evaluate[string](`document.body.innerText`))
	b.Fatalf("after a minute it does not hold that %s; the page says:\n%s", condition, text)
}

// awaitText waits until the first element that a selector matches contains a text.
func (b *browser) awaitText(selector, text string) {
	b.Helper()
	b.awaitTrue(fmt.Sprintf(`document.querySelector(%q).innerText.includes(%q)`, selector, text))
}

// wantNoText checks that the page contains none of the texts.
func (b *browser) wantNoText(texts ...string) {
	b.Helper()
	page := do(b, chromedp.Evaluate[string](`document.body.innerText`))
	for _, text := range texts {
		if strings.Contains(page, text) {
			b.Errorf("the page says %q:\n%s", text, page)
		}
	}
}

// awaitUpdate waits until the page has been updated.
func (b *browser) awaitUpdate() {
	b.Helper()
	const shown = `document.querySelector(".live time").textContent`
	b.awaitTrue(fmt.Sprintf(`%s != %q`, shown, do(b, chromedp.Evaluate[string](shown))))
}

// clipped lists the texts that are cut off, or reach beyond their cells.
const clipped = `[...document.querySelectorAll("td, td > a, td > div, dd, h1, .reason, .quote")]
	.filter(e => e.clientWidth > 0 && e.scrollWidth > e.clientWidth + 1).map(e => e.innerText)`

// wantFit checks that the page fits on a screen of the given width, and that no text is cut off.
func (b *browser) wantFit(name string, width int64) {
	b.Helper()
	b.awaitTrue(`document.readyState == "complete" && document.querySelector("h1")`)
	if wide := do(b, chromedp.Evaluate[int64](`document.documentElement.scrollWidth`)); wide > width {
		b.Errorf("%s has a width of %d on a screen of %d", name, wide, width)
	}
	if texts := do(b, chromedp.Evaluate[[]string](clipped)); len(texts) > 0 {
		b.Errorf("%s, on a screen of %d, has no room for %q", name, width, texts)
	}
}

// wantFitEverywhere checks the page on a wide and a narrow screen, in both color schemes.
func (b *browser) wantFitEverywhere(name string) {
	b.Helper()
	for _, scheme := range []string{"light", "dark"} {
		for _, width := range []int64{1280, 390} {
			b.emulate(width, scheme)
			b.wantFit(name, width)
			b.screenshot(fmt.Sprintf("%s-%s-%d", name, scheme, width))
		}
	}
}

func (b *browser) emulate(width int64, scheme string) {
	b.Helper()
	do(b, chromedp.EmulateViewport(width, 800, chromedp.EmulateScale(2)))
	media := emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}}}
	require.NoError(b, require.ErrOf(chromedp.Call(b.ctx, emulation.SetEmulatedMedia, media)))
}

// screenshot saves a 256-color screenshot, as used in docs/, if CONSOLE_SHOTS names a
// directory.
func (b *browser) screenshot(name string) {
	b.Helper()
	folder := os.Getenv("CONSOLE_SHOTS")
	if folder == "" {
		return
	}

	b.awaitTrue(`document.readyState == "complete"`) // without its style sheet, the page has no size
	shot, err := png.Decode(bytes.NewReader(do(b, chromedp.FullScreenshot(100))))
	require.NoError(b, err)

	colors := map[color.Color]uint8{}
	picture := image.NewPaletted(shot.Bounds(), nil)
	for y := range shot.Bounds().Dy() {
		for x := range shot.Bounds().Dx() {
			c := color.RGBAModel.Convert(shot.At(x, y)).(color.RGBA)
			c.R, c.G, c.B = c.R&^7|c.R>>5, c.G&^7|c.G>>5, c.B&^7|c.B>>5
			i, known := colors[c]
			if !known && len(colors) < 256 {
				i = uint8(len(colors))
				colors[c] = i
				picture.Palette = append(picture.Palette, c)
			}
			picture.SetColorIndex(x, y, i)
		}
	}

	var text bytes.Buffer
	require.NoError(b, (&png.Encoder{CompressionLevel: png.BestCompression}).Encode(&text, picture))
	require.NoError(b, os.WriteFile(filepath.Join(folder, "console-"+name+".png"), text.Bytes(), 0o644))
}
