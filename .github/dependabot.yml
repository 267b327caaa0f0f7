version: 2
updates:
  # After an update of the root module, the others may need "go mod tidy".
  # The modules in integration/servers pin old servers on purpose.
  - package-ecosystem: gomod
    directories: [/, /examples/kafka, /integration/compare, /integration/deploy, /integration/typecheck]
    schedule:
      interval: weekly
    groups:
      etcd:
        patterns: ["go.etcd.io/*"]
      others:
        patterns: ["*"]
        update-types: [minor, patch]
    ignore:
      # Releases after 1.8.0 link Apache Arrow into the command. TestLinkage_CommandExcludesArrow checks that it stays out.
      - dependency-name: github.com/Azure/azure-sdk-for-go/sdk/storage/azblob
        versions: [">1.8.0"]

  - package-ecosystem: npm
    directories: [/integration/hubsim, /integration/gateway/testdata/javascript, /integration/blobs/clients]
    schedule:
      interval: monthly

  - package-ecosystem: docker
    directories: [/deploy, /examples/service]
    schedule:
      interval: monthly

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
