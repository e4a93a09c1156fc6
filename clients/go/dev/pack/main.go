// Pack writes a module proxy, for GOPROXY=file://DIRECTORY, with the client, its adapter for
// OpenTelemetry, and the module that embeds the given binaries. `cargo xtask dist` and the release
// workflow run it in clients/go/dev.
package main

import (
	"archive/zip"
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const (
	clientModule    = "github.com/OWNER/leasehold/clients/go"
	telemetryModule = clientModule + "/otelleasehold"
	// binaryModule has a repository of its own, so that clones of this one contain no binaries.
	binaryModule = "github.com/OWNER/leasehold-go-binary"

	clientDir    = ".."
	telemetryDir = "../otelleasehold"
)

// files maps the paths in a module to their contents.
type files map[string][]byte

func main() {
	log.SetFlags(0)
	version := flag.String("version", "", "the version of all modules, such as 1.2.3")
	flag.Parse()
	if flag.NArg() < 2 || strings.Contains(flag.Arg(0), "=") {
		log.Fatalf("usage: go run ./pack -version VERSION DIRECTORY PLATFORM=BINARY...\nplatforms: %s", platformNames())
	}
	if err := pack(flag.Arg(0), "v"+strings.TrimPrefix(*version, "v"), flag.Args()[1:]); err != nil {
		log.Fatal(err)
	}
}

func pack(proxy, version string, binaries []string) error {
	if !regexp.MustCompile(`^v[01]\.\d+\.\d+(-[0-9A-Za-z.-]+)?$`).MatchString(version) {
		return fmt.Errorf("invalid version %q: expected one below 2.0.0, such as 1.2.3", version[1:])
	}

	client, err := moduleFiles(clientModule, clientDir)
	if err != nil {
		return err
	}
	telemetry, err := telemetryFiles(version)
	if err != nil {
		return err
	}
	binary, err := binaryFiles(client, version, binaries)
	if err != nil {
		return err
	}

	return errors.Join(
		publish(proxy, clientModule, version, client),
		publish(proxy, telemetryModule, version, telemetry),
		publish(proxy, binaryModule, version, binary),
	)
}

// telemetryFiles returns the adapter, which requires the client of the given version, since the proxy has no other.
func telemetryFiles(version string) (files, error) {
	module, err := moduleFiles(telemetryModule, telemetryDir)
	if err != nil {
		return nil, err
	}

	requirement := regexp.MustCompile(regexp.QuoteMeta(clientModule) + ` v\S+`)
	module["go.mod"] = requirement.ReplaceAllLiteral(module["go.mod"], []byte(clientModule+" "+version))
	return module, nil
}

func moduleFiles(module, dir string) (files, error) {
	found, source := files{}, os.DirFS(dir)
	if goMod, _ := fs.ReadFile(source, "go.mod"); !bytes.HasPrefix(goMod, []byte("module "+module)) {
		return nil, errors.New("run this command in clients/go/dev")
	}

	err := fs.WalkDir(source, ".", func(path string, entry fs.DirEntry, err error) error {
		if path == "dev" || path == "otelleasehold" {
			return fs.SkipDir // a nested module is no part of its parent
		}
		if err == nil && !entry.IsDir() {
			found[path], err = fs.ReadFile(source, path)
		}
		return err
	})
	return found, err
}

// publish writes one version of a module, as https://go.dev/ref/mod#goproxy-protocol describes.
func publish(proxy, module, version string, content files) error {
	archive, err := zipModule(module+"@"+version+"/", content)
	if err != nil {
		return err
	}
	dir := filepath.Join(proxy, escape(module), "@v")
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return err
	}
	base := filepath.Join(dir, escape(version))
	return errors.Join(
		os.WriteFile(base+".zip", archive, 0o666),
		os.WriteFile(base+".mod", content["go.mod"], 0o666),
		os.WriteFile(base+".info", fmt.Appendf(nil, `{"Version":%q}`, version), 0o666),
		os.WriteFile(filepath.Join(dir, "list"), []byte(version+"\n"), 0o666),
	)
}

func zipModule(prefix string, content files) ([]byte, error) {
	var packed bytes.Buffer
	archive := zip.NewWriter(&packed)
	for _, path := range slices.Sorted(maps.Keys(content)) {
		file, err := archive.Create(prefix + path)
		if err == nil {
			_, err = file.Write(content[path])
		}
		if err != nil {
			return nil, err
		}
	}
	err := archive.Close()
	return packed.Bytes(), err
}

// escape replaces each capital letter, since a proxy may be on a case-insensitive file system.
func escape(path string) string {
	return strings.ToLower(regexp.MustCompile(`[A-Z]`).ReplaceAllString(path, "!$0"))
}
