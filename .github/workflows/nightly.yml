# The nightly tier, split to stay within six hours a job, and the deployment files on real engines.
name: nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  regress:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        # `cargo xtask verify workflows` fails if a step of the tier is neither here nor in soak.yml.
        include:
          - { name: tests, only: test-full }
          - { name: partitions, only: "many-partitions,many-topics" }
          - { name: applications, only: applications }
          - { name: simulator, only: "simulator,simulator-mutants,storage-mutants,fuzz" }
          - { name: chaos, only: "cold-start,slow-disk,topic-creation,chaos-pr,chaos-single" }
          - { name: chaos-long, only: "chaos-nightly,chaos-failover,chaos-transactions,chaos-random" }
          - { name: chaos-operator, only: chaos-operator }
          - { name: chaos-mutants, only: "chaos-clock,chaos-storage,chaos-mutants" }
          - { name: clients, only: "java-3,kafka-python-3" }
          - { name: librdkafka, only: "librdkafka-3,librdkafka-consumer,schemathesis" }
          - { name: packages, only: "dist,verify-image,verify-package,verify-systemd" }
          - { name: kubelet, only: "verify-kubelet" }
          - { name: agent, only: "remote-faults,remote-faults-kafka,self-healing,self-healing-script" }
          - { name: game-day, only: "game-day,game-day-kafka,game-day-controller,attached-soak" }
          - { name: deployment, only: "verify-compose,verify-helm,verify-workflows,verify-site" }
          - { name: sustained, only: sustained }
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    container:
      image: rust:1-bookworm
      options: --privileged --init --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        # The upgrade test builds the released server from the history.
        with: { persist-credentials: false, fetch-depth: 0 }
      - uses: ./.github/actions/setup
      - run: cargo xtask regress --tier nightly --only "$ONLY"
        env:
          ONLY: ${{ matrix.only }}
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        if: always()
        with:
          name: report-${{ matrix.name }}
          path: .chronik/regress
          include-hidden-files: true

  # The runner itself has Docker, kind, Helm and Chrome, which the checks in tests/regression/deploy do without.
  engines:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with: { persist-credentials: false }
      - run: rustup toolchain install
      - run: cargo xtask dist
      - name: Compose on Docker, and a picture of each Grafana dashboard
        working-directory: deploy/compose/three-nodes
        run: |
          docker load --input ../../../target/packages/*-image.tar
          docker compose --profile monitoring up --wait
          docker compose run --rm chronikctl wait healthy --within 2m
          # Only traffic for the panels, so its verdict on a shared runner does not matter.
          ../../../target/dist/chronik-bench -b 127.0.0.1:9092 --mode e2e --rate 500 --duration 2m || true
          for uid in $(jq --raw-output .uid ../../grafana/dashboards/*.json); do
            curl --fail --silent --output /dev/null "http://127.0.0.1:3000/api/dashboards/uid/$uid"
            google-chrome --headless --window-size=1600,3000 --virtual-time-budget=30000 \
              --screenshot="$RUNNER_TEMP/$uid.png" "http://127.0.0.1:3000/d/$uid?from=now-5m&kiosk"
          done
          docker compose --profile monitoring down --volumes
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: dashboards
          path: ${{ runner.temp }}/*.png
      - name: The chart on Kubernetes, with a rolling update
        run: |
          kind create cluster
          kind load image-archive target/packages/*-image.tar
          kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
          helm install chronik deploy/helm/chronik --wait --timeout 10m \
            --set security.mode=insecure,spread.hosts=preferred,resources.requests.cpu=250m
          kubectl exec chronik-0 -- chronikctl wait healthy --within 2m
          kubectl exec chronik-0 -- chronikctl topic create smoke --yes
          echo hello | kubectl exec --stdin chronik-0 -- chronikctl produce smoke
          kubectl rollout restart statefulset/chronik
          kubectl rollout status statefulset/chronik --timeout 15m
          kubectl exec chronik-1 -- chronikctl consume smoke | grep hello
