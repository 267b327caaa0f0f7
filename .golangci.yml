# golangci-lint v2. Every linter is on. Each one that is off, each loosened setting and each exclusion stands with its reason;
# a single exception in the code is a //nolint:name that gives its reason too.
version: "2"

run:
  timeout: 30m

linters:
  default: all
  disable:
    # Names that a newer linter has taken over, which is judged below.
    - exhaustruct
    - gomodguard
    - wsl
    # Layout is gofmt's business; these add rules of taste that make code longer and no clearer.
    - funcorder # methods stand where a reader meets them, not sorted by export
    - nlreturn
    - noinlineerr
    - nonamedreturns # a name tells two results of one type apart
    - varnamelen # a short name in a short scope is Go's own habit
    - wsl_v5
    # Rules against the house style or against what this module does.
    - containedctx # a store's and a keeper's goroutines live on a context of their own that Close ends,
    - contextcheck # and so have to be started with it instead of with the caller's
    - err113 # a sentinel is for conditions that callers act on; a reason for people is only text
    - exhaustruct_v5 # the zero value is the default, in Options as in etcd's own configurations
    - goconst # that a string occurs three times does not make it one thing
    - gomodguard_v2 # go.mod is short and read by people
    - mnd # durations and sizes are named where they mean something; the rest is clearer where it stands
    - paralleltest # tests that measure time or stop processes have to run alone
    - protogetter # etcd's messages are plain structs in its client's own examples; getters would hide a nil
    - testpackage # much of what must hold is not exported; examples use the package from outside
    # One measure of complexity is enough: gocognit, which does not punish a flat switch.
    - cyclop
    - funlen
    - gocyclo
    - maintidx

  settings:
    depguard:
      rules:
        # What users of the libraries inherit. The compiler rejects imports that run up, because they would be circular.
        libraries:
          list-mode: strict
          files:
            - "**/etcdstore/*.go"
            - "**/etcdstore/etcdenv/*.go"
            - "**/balancer/*.go"
            - "**/balancer/balancertest/*.go"
            - "**/balancer/job/*.go"
            - "**/balancer/router/*.go"
            - "**/balancer/consumer/*.go"
            - "**/balancer/consumer/internal/*/*.go"
            - "**/balancer/internal/*/*.go"
            - "**/internal/groups/*.go"
            - "**/lease/*.go"
            - "**/internal/processorstore/*.go" # the command uses it without the Azure SDK
            - "**/internal/record/*.go"
            - "**/internal/session/*.go"
            - "**/internal/txn/*.go"
            - "!$test"
          allow:
            - $gostd
            - github.com/go-json-experiment/json # it becomes encoding/json/v2
            - github.com/prometheus/client_golang/prometheus
            - github.com/tenure-go/tenure$
            - github.com/tenure-go/tenure/balancer
            - github.com/tenure-go/tenure/etcdstore
            - github.com/tenure-go/tenure/internal
            - github.com/tenure-go/tenure/lease
            - go.etcd.io/etcd/api/v3
            - go.etcd.io/etcd/client/v3
            - go.uber.org/zap
            - golang.org/x/sync # Go's own
            - google.golang.org/grpc
        health:
          list-mode: strict
          files: ["**/balancer/health/*.go", "!$test"]
          allow:
            - $gostd
            - github.com/prometheus/client_golang/prometheus
            - github.com/prometheus/client_model/go
            - github.com/tenure-go/tenure$
        eventhubs:
          list-mode: strict
          files:
            - "**/balancer/eventhubs/*.go"
            - "**/etcdstore/checkpointstore/*.go"
            - "**/internal/hubclient/*.go"
            - "**/internal/hubclient/amqpcompat/*.go"
            - "!$test"
          allow:
            - $gostd
            - github.com/Azure/azure-sdk-for-go/sdk/azcore
            - github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2
            - github.com/Azure/go-amqp # the SDK's own dependency
            - github.com/gorilla/websocket
            - github.com/tenure-go/tenure$
            - github.com/tenure-go/tenure/balancer
            - github.com/tenure-go/tenure/etcdstore
            - github.com/tenure-go/tenure/internal
            - go.etcd.io/etcd/client/v3
            - go.uber.org/zap
            - golang.org/x/sync
        exactlyonce:
          list-mode: strict
          files: ["**/balancer/exactlyonce/*.go", "!$test"]
          allow:
            - $gostd
            - github.com/jackc/pgx/v5
            - github.com/tenure-go/tenure$
            - github.com/tenure-go/tenure/balancer/consumer
            - github.com/tenure-go/tenure/balancer/internal
            - github.com/tenure-go/tenure/balancer/job
            - github.com/tenure-go/tenure/internal
            - go.uber.org/zap
            - golang.org/x/sync
        plan:
          list-mode: strict
          files: ["**/internal/plan/*.go", "!$test"]
          allow:
            - $gostd
        tests:
          files: ["!$test", "!**/integration/**/*.go", "!**/internal/testkit/**/*.go"]
          deny:
            - pkg: github.com/tenure-go/tenure/internal/testkit
              desc: The tests' tools stay apart from the product's code.
    dogsled:
      max-blank-identifiers: 3 # a key has four parts, and a test looks at one result
    exhaustive:
      default-signifies-exhaustive: true # readers pass over what they do not know
    forbidigo:
      forbid:
        - pattern: ^time\.Sleep$
          msg: wait for a signal, a watch or a timer that can be stopped
        - pattern: ^(print|println)$
    gosec:
      excludes:
        - G404 # jitter is no secret; what has to be unique comes from crypto/rand
    ireturn:
      allow: [anon, empty, error, generic, stdlib, google.golang.org/grpc/credentials, github.com/jackc/pgx/v5]
    lll:
      line-length: 120
      tab-width: 1
    perfsprint:
      string-format: false # a format with its values beside reads better than a sum of strings
    tagliatelle:
      case:
        rules:
          json: snake # the names of the CheckpointStore documentation
    thelper:
      test: { begin: false } # bodies of subtests and bubbles are functions too, and no helpers
      benchmark: { begin: false }
    wrapcheck:
      ignore-package-globs:
        - github.com/tenure-go/tenure # Permanent and Transient only mark an error
        - github.com/tenure-go/tenure/* # wrapped where it came in
      extra-ignore-sigs:
        - .Cause( # a context's own error is what callers compare with
        - .Err(
        - cmp.Or[ # it returns one of its arguments

  exclusions:
    rules:
      # Tests say what they need where they need it.
      - path: (_test\.go|^integration/|^internal/testkit/)
        linters:
          - gochecknoglobals # tables and fixed samples
          - musttag # vectors are read by their field names
          - noctx # listeners and processes end with the test that started them
          - prealloc
          - wrapcheck # a failing test prints the error as it came
      - path: (_test\.go|^integration/|^internal/testkit/|/devetcd/)
        linters: [gosec]
        text: G(204|304|702|703) # starting processes and reading their files is what these do
      - path: ^(integration/|internal/testkit/etcdsim/)
        linters: [gosec]
        text: G115 # the numbers are small
      - path: ^examples/
        linters: [wrapcheck] # Programs to copy show what is important.
      - path: ^balancer/exactlyonce/(pgx|sql)\.go
        linters: [wrapcheck] # Functions get the drivers' errors as they are.

formatters:
  enable:
    - gofmt
    - goimports
  settings:
    goimports:
      local-prefixes: [github.com/tenure-go/tenure]
