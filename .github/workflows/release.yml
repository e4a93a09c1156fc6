# Publishes the version that a tag names. Started by hand, it builds and tests the same, and publishes nothing.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: always

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Compare the version and the address in the packages with the tag and this repository
        if: github.ref_type == 'tag'
        run: |
          for file in Cargo.toml clients/python/pyproject.toml; do
            grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" "$file"
            grep -F "github.com/$GITHUB_REPOSITORY\"" "$file"
          done
          grep -Fx "  <version>${GITHUB_REF_NAME#v}</version>" clients/java/pom.xml
          grep -F "github.com/$GITHUB_REPOSITORY<" clients/java/pom.xml
          grep -Fx "module github.com/$GITHUB_REPOSITORY/clients/go" clients/go/go.mod
          grep -F "/clients/go $GITHUB_REF_NAME" clients/go/otelleasehold/go.mod
          grep -Fx "  \"version\": \"${GITHUB_REF_NAME#v}\"," clients/node/package.json
          grep -F "github.com/$GITHUB_REPOSITORY.git" clients/node/package.json
      - uses: ./.github/actions/install-rust
      - name: Take the notes from the changelog. Without them, nothing is published
        run: cargo xtask release-notes > notes.md
      - uses: actions/upload-artifact@v7
        with:
          name: notes
          path: notes.md
          if-no-files-found: error

  test:
    needs: version
    uses: ./.github/workflows/test.yml

  long:
    needs: version
    uses: ./.github/workflows/long.yml
    with:
      seed: "1"

  # Also builds the files for Windows.
  linux:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: 25
      - uses: actions/setup-node@v7
        with:
          node-version: 26
          package-manager-cache: false
      - uses: actions/setup-go@v7
        with:
          go-version-file: clients/go/dev/go.mod
          cache: false
      - uses: ./.github/actions/install-rust
      - run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      - run: cargo xtask dist
      - name: Collect the files of all platforms
        run: |
          mkdir files
          find target/dist -maxdepth 2 -name '*.tar.gz*' -exec mv {} files ';'
          find target/dist -maxdepth 2 -name '*.zip*' -exec mv {} files ';'
          find target/dist -maxdepth 2 -name '*.whl*' -exec mv {} files ';'
          cd files
          tar -czf leasehold-image.tar.gz -C ../target/dist image
          sha256sum leasehold-image.tar.gz > leasehold-image.tar.gz.sha256
      - uses: actions/upload-artifact@v7
        with:
          name: linux
          path: files
          if-no-files-found: error

  macos:
    needs: linux
    runs-on: macos-15
    strategy:
      matrix:
        include:
          - processor: aarch64
            platform: macosx_11_0_arm64
          - processor: x86_64
            platform: macosx_11_0_x86_64
    env:
      MACOSX_DEPLOYMENT_TARGET: "11.0"
      TARGET: ${{ matrix.processor }}-apple-darwin
      PROGRAM: ${{ github.workspace }}/target/${{ matrix.processor }}-apple-darwin/dist/leasehold
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup target add "$TARGET"
      - run: cargo build --locked --profile dist --package leasehold-cli --all-features --target "$TARGET"
      - name: Try it
        run: test "$("$PROGRAM" run --quiet x -- echo works)" = works
      - uses: actions/download-artifact@v8
        with:
          name: linux
          path: linux
      - name: Pack the archive, with the completions, manual pages and licences of that for Linux
        run: |
          name=leasehold-$("$PROGRAM" --version | cut -d ' ' -f 2)-${{ matrix.processor }}-macos
          mkdir -p files "$name"
          tar -xzf linux/leasehold-*-x86_64-linux.tar.gz --strip-components 1 -C "$name"
          cp "$PROGRAM" "$name"
          cp "$name/LICENSES-OF-LIBRARIES.txt" "$(dirname "$PROGRAM")"
          tar -czf "files/$name.tar.gz" "$name"
      - name: Pack the wheel
        env:
          LEASEHOLD_WHEEL_PROGRAM: ${{ env.PROGRAM }}
          LEASEHOLD_WHEEL_PLATFORM: ${{ matrix.platform }}
        working-directory: clients/python
        run: pipx run --spec hatchling==1.33.0 hatchling build --target wheel --directory "$GITHUB_WORKSPACE/files"
      - name: Write the checksums
        working-directory: files
        run: for file in *; do shasum --algorithm 256 "$file" > "$file.sha256"; done
      - uses: actions/upload-artifact@v7
        with:
          name: macos-${{ matrix.processor }}
          path: files
          if-no-files-found: error

  # The npm packages. The registry and the release get the same files, so the checksums hold for both.
  tarballs:
    needs: [linux, macos]
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
          package-manager-cache: false
      - uses: actions/download-artifact@v8
        with:
          path: files
          merge-multiple: true
      - name: Pack the client, and the binaries of all platforms
        run: |
          binaries=()
          for platform in linux-x86_64 linux-aarch64 macos-x86_64 macos-aarch64; do
            mkdir -p "binaries/$platform"
            tar -xzf files/leasehold-[0-9]*-"${platform#*-}-${platform%-*}".tar.gz --strip-components 1 -C "binaries/$platform"
            binaries+=("$platform=binaries/$platform/leasehold")
          done
          unzip -j files/leasehold-*-x86_64-windows.zip -d binaries/windows-x86_64
          binaries+=(windows-x86_64=binaries/windows-x86_64/leasehold.exe)
          npm --prefix clients/node ci
          npm --prefix clients/node run dist -- tarballs "${binaries[@]}"
      - name: Write the checksums
        working-directory: tarballs
        run: for file in *.tgz; do sha256sum "$file" > "$file.sha256"; done
      - uses: actions/upload-artifact@v7
        with:
          name: tarballs
          path: tarballs
          if-no-files-found: error

  # Each of these can be run again by itself, if its service was down.
  crates:
    needs: [test, long, linux, macos]
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: read
      id-token: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: rust-lang/crates-io-auth-action@v1
        id: crates-io
      - name: Publish the packages that are not there yet
        shell: bash
        run: |
          for package in leasehold-core leasehold-wire leasehold leasehold-cli; do
            cargo publish --locked --package "$package" 2>&1 | tee "$RUNNER_TEMP/output" || grep 'already exists' "$RUNNER_TEMP/output"
          done
        env:
          CARGO_REGISTRY_TOKEN: ${{ steps.crates-io.outputs.token }}

  wheels:
    needs: [test, long, linux, macos]
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: files
          merge-multiple: true
      - run: mkdir wheels && mv files/*.whl wheels
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: wheels
          skip-existing: true

  jars:
    needs: [test, long, linux, macos]
    runs-on: ubuntu-24.04
    environment: release
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: 25
          server-id: central
          server-username-env-var: CENTRAL_USERNAME
          server-password-env-var: CENTRAL_PASSWORD
      - uses: actions/download-artifact@v8
        with:
          path: files
          merge-multiple: true
      - name: Collect the binaries of all platforms, and their licences
        run: |
          for platform in linux-x86_64 linux-aarch64 macos-x86_64 macos-aarch64; do
            mkdir -p "binaries/$platform"
            tar -xzf files/leasehold-*-"${platform#*-}-${platform%-*}".tar.gz --strip-components 1 -C "binaries/$platform"
            test -x "binaries/$platform/leasehold"
          done
          unzip -j files/leasehold-*-x86_64-windows.zip -d binaries/windows-x86_64
          cp binaries/linux-x86_64/LICENSE* binaries
      - name: Build the jars
        run: mvn -B -f clients/java deploy -Dquick -Ddist="$PWD/maven" -Dleasehold.binaries="$PWD/binaries"
      - name: Sign and publish them
        if: github.event_name == 'push'
        run: mvn -B -f clients/java deploy -Ppublish -Dquick -Ddist="$PWD/maven" -Dleasehold.binaries="$PWD/binaries"
        env:
          CENTRAL_USERNAME: ${{ secrets.CENTRAL_USERNAME }}
          CENTRAL_PASSWORD: ${{ secrets.CENTRAL_PASSWORD }}
          MAVEN_GPG_KEY: ${{ secrets.MAVEN_GPG_KEY }}
          MAVEN_GPG_PASSPHRASE: ${{ secrets.MAVEN_GPG_PASSPHRASE }}

  npm:
    needs: [test, long, tarballs]
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/setup-node@v7
        with:
          node-version: 26
          package-manager-cache: false
      - uses: actions/download-artifact@v8
        with:
          name: tarballs
          path: tarballs
      - name: Publish the packages that are not there yet, the binaries first
        run: |
          version=${GITHUB_REF_NAME#v}
          case $version in *-*) tag=next ;; *) tag=latest ;; esac
          for package in leasehold-lock-{linux,darwin}-{x64,arm64} leasehold-lock-win32-x64 leasehold-lock; do
            if [ "$(npm view "$package@$version" version 2> /dev/null)" != "$version" ]; then
              npm publish "./tarballs/$package-$version.tgz" --tag "$tag"
            fi
          done

  image:
    needs: [test, long, linux, macos]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: linux
      - name: Build the image for both processors. It only copies files, so it needs no emulator
        run: |
          tar -xzf leasehold-image.tar.gz
          buildah manifest create leasehold
          for processor in amd64 arm64; do
            buildah build --platform "linux/$processor" --tag "leasehold-$processor" \
              --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" image
            buildah manifest add leasehold "containers-storage:localhost/leasehold-$processor"
          done
      - name: Try it
        run: podman run --rm --pull never --env LEASEHOLD_URL=sqlite:/dev/shm/locks.db leasehold-amd64 run x -- leasehold --version
      - name: Publish it, and move `latest` unless this is a release candidate
        if: github.event_name == 'push'
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          version=${GITHUB_REF_NAME#v}
          buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<< "$TOKEN"
          buildah manifest push --all leasehold "docker://$image:$version"
          if [[ $version != *-* ]]; then
            buildah manifest push --all leasehold "docker://$image:latest"
          fi
        env:
          TOKEN: ${{ github.token }}

  files:
    needs: [test, long, linux, macos, tarballs]
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: files
          merge-multiple: true
      - name: Create the release, and mark a release candidate as a pre-release
        run: |
          mv files/notes.md .
          options=(--verify-tag --notes-file notes.md)
          if [[ $GITHUB_REF_NAME == *-* ]]; then
            options+=(--prerelease)
          fi
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" "${options[@]}" files/*
        env:
          GH_TOKEN: ${{ github.token }}

  # Go finds the version of a module in a subdirectory by a tag with that directory as its prefix.
  go:
    needs: files
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write
    steps:
      - name: Tag the Go modules, unless this commit has the tags already
        run: |
          for module in clients/go clients/go/otelleasehold; do
            tag=tags/$module/$GITHUB_REF_NAME
            gh api "repos/$GITHUB_REPOSITORY/git/refs" --raw-field "ref=refs/$tag" --raw-field "sha=$GITHUB_SHA" ||
              test "$(gh api "repos/$GITHUB_REPOSITORY/git/ref/$tag" --jq .object.sha)" = "$GITHUB_SHA"
          done
        env:
          GH_TOKEN: ${{ github.token }}

  # This module has a repository of its own, so that no binary enters this one. It requires the client's tag.
  go-binary:
    needs: [test, long, linux, macos, go]
    if: ${{ !failure() && !cancelled() }} # `go` is skipped in a run that publishes nothing
    runs-on: ubuntu-24.04
    environment: release
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version-file: clients/go/dev/go.mod
          cache: false
      - uses: actions/download-artifact@v8
        with:
          path: files
          merge-multiple: true
      - name: Pack the binaries of all platforms
        run: |
          binaries=()
          for platform in linux-x86_64 linux-aarch64 macos-x86_64 macos-aarch64; do
            mkdir -p "binaries/$platform"
            tar -xzf files/leasehold-[0-9]*-"${platform#*-}-${platform%-*}".tar.gz --strip-components 1 -C "binaries/$platform"
            binaries+=("$platform=$PWD/binaries/$platform/leasehold")
          done
          unzip -j files/leasehold-*-x86_64-windows.zip -d binaries/windows-x86_64
          binaries+=("windows-x86_64=$PWD/binaries/windows-x86_64/leasehold.exe")
          version=$(binaries/linux-x86_64/leasehold --version | cut -d ' ' -f 2)
          go run -C clients/go/dev ./pack -version "$version" "$PWD/proxy" "${binaries[@]}"
          unzip -j proxy/github.com/*/leasehold-go-binary/@v/*.zip -d module
      - uses: actions/checkout@v7
        if: github.event_name == 'push'
        with:
          repository: ${{ github.repository_owner }}/leasehold-go-binary
          ssh-key: ${{ secrets.GO_BINARY_DEPLOY_KEY }}
          path: published
      # Go records the checksum of a version for ever, so a tag is never moved.
      - name: Push the module as a tag without history, unless the tag is there
        if: github.event_name == 'push'
        working-directory: published
        run: |
          existing=$(git ls-remote origin "refs/tags/$GITHUB_REF_NAME")
          if [ -z "$existing" ]; then
            git switch --orphan release
            cp ../module/* .
            git add --all
            git -c user.name="$GITHUB_ACTOR" -c user.email="$GITHUB_ACTOR@users.noreply.github.com" \
              commit --message "$GITHUB_REF_NAME, from $GITHUB_REPOSITORY@$GITHUB_SHA"
            git push origin "HEAD:refs/tags/$GITHUB_REF_NAME"
          fi
