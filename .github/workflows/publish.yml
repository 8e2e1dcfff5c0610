# Pushes the images and the chart of a release to the registry, once a maintainer has published it. See docs/releasing.md.
name: publish

on:
  release:
    types: [published]

permissions:
  contents: read

jobs:
  # It pushes the release's own files, and runs no code of the repository or its dependencies.
  registry:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - name: Download and check the files
        run: |
          gh release download "$GITHUB_REF_NAME"
          sha256sum --check SHA256SUMS
      - name: Push the images and the chart
        run: |
          version=${GITHUB_REF_NAME#v}
          registry=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"

          push_image() {
            local image=$1:$version file_suffix=$2
            for architecture in amd64 arm64; do
              skopeo copy "docker-archive:chronik-$version-linux-$architecture-$file_suffix" "docker://$registry/$image-$architecture"
            done
            docker buildx imagetools create --tag "$registry/$image" "$registry/$image-amd64" "$registry/$image-arm64"
          }
          push_image chronik image.tar
          push_image chronik-chaos-agent chaos-agent.tar
          helm push "chronik-$version.tgz" "oci://$registry/charts"
