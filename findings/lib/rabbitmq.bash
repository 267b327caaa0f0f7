# shellcheck shell=bash
# start_rabbitmq installs RabbitMQ 3.10 from Debian 12 in the current folder, starts it and its port mapper as jobs of
# the script, and exports AMQP_URL. It needs Node to find free ports.
start_rabbitmq() {
  local package amqp mapper cluster erlang=$PWD/usr/lib/erlang
  apt-get download rabbitmq-server erlang-{base,asn1,crypto,eldap,inets,mnesia,os-mon,parsetools,public-key} \
    erlang-{runtime-tools,ssl,syntax-tools,tools,xmerl} >log 2>&1 || { cat log >&2; exit 1; }
  for package in *.deb; do dpkg-deb -x "$package" .; done
  sed -i "s|ROOTDIR=/.*|ROOTDIR=$erlang|" "$erlang"/bin/erl "$erlang"/erts-*/bin/erl

  read -r amqp mapper cluster < <(node -p '[1, 2, 3].map(() => net.createServer().listen(0).unref().address().port).join(" ")')
  export AMQP_URL=amqp://127.0.0.1:$amqp
  local -x HOME=$PWD PATH=$erlang/bin:$PATH ERL_EPMD_ADDRESS=127.0.0.1 ERL_EPMD_PORT=$mapper

  # Without -start_epmd false, any Erlang command could start a port mapper that outlives the script.
  local -x ERL_FLAGS="-start_epmd false"
  epmd &

  RABBITMQ_NODENAME=finding@localhost RABBITMQ_NODE_IP_ADDRESS=127.0.0.1 RABBITMQ_NODE_PORT=$amqp \
    RABBITMQ_DIST_PORT=$cluster RABBITMQ_MNESIA_BASE=$PWD/data RABBITMQ_LOG_BASE=$PWD/logs RABBITMQ_LOGS=- \
    RABBITMQ_ENABLED_PLUGINS_FILE=$PWD/plugins \
    RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS='+S 1:1 -kernel inet_dist_use_interface {127,0,0,1}' \
    "$PWD"/usr/lib/rabbitmq/lib/*/sbin/rabbitmq-server >log 2>&1 &
  until grep -qs 'Server startup complete' log; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.2; done
}
