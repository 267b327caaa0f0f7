// A session with `tenure serve`. Each store has one. docs/serve-protocol.md specifies the protocol.

import { spawn } from 'node:child_process';
import { constants, accessSync, statSync } from 'node:fs';
import { connect as connectSocket, isIP } from 'node:net';
import { hostname } from 'node:os';
import { delimiter, join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { connect as connectTLS } from 'node:tls';

import { TenureError, toError } from './errors.js';

const VERSION = '0.1.0'; // as in package.json, which is missing from a bundle
const PROTOCOL = 1;
const RESPONSE_MARGIN = 2_000; // ms to wait past a deadline, which only a hung service misses
const [MIN_DELAY, MAX_DELAY] = [100, 2_000]; // ms between attempts to connect
const MAX_LINE = 1 << 20;
const MAX_STDERR = 2_000; // characters of standard error to include in an error

const INSTALL =
  'Run "make build" in a clone of Tenure and add its bin directory to PATH, ' +
  'or set the "command" option or the TENURE_COMMAND environment variable.';

/**
 * Returns the absolute path of the command, because the working directory may change before a restart of the service.
 * Throws if the command is not found: the SDK would otherwise retry failing calls forever.
 */
export function findCommand(command) {
  const paths = command.includes('/') ? [command] : (process.env.PATH ?? '').split(delimiter).map((dir) => join(dir, command));
  const isExecutable = (path) => {
    try {
      accessSync(path, constants.X_OK);
      return statSync(path).isFile();
    } catch {
      return false;
    }
  };
  const found = paths.find(isExecutable);
  if (!found) throw new TenureError('no_service', `command ${command} not found. ${INSTALL}`, false);
  return resolve(found);
}

const now = () => Math.round(performance.now()); // monotonic

/** A connection to the service. */
class Connection {
  #transport;
  #pending = new Map(); // by request id: {resolve, reject, timer}
  #id = 0;
  #pings;

  constructor(transport) {
    this.#transport = transport;
    const lines = createInterface({ input: transport.input, crlfDelay: Infinity });
    lines.on('line', (line) => this.#receive(line));
    lines.on('error', () => {}); // transport.closed reports the error too.
    transport.closed.then((error) => this.#fail(error));
  }

  /** Sends a request and resolves to its result. */
  request(method, params, timeout) {
    if (this.error) return Promise.reject(this.error);
    const id = ++this.#id;
    const line = `${JSON.stringify({ jsonrpc: '2.0', id, method, params })}\n`;
    if (Buffer.byteLength(line) > MAX_LINE) {
      return Promise.reject(new TenureError('invalid_params', `the ${method} request exceeds ${MAX_LINE} bytes`, false));
    }
    return new Promise((resolve, reject) => {
      const expire = () => {
        if (!this.#remove(id)) return;
        reject(new TenureError('unavailable', `tenure serve did not respond to ${method} within ${timeout} ms`, true));
        this.#abort('the service is not responding');
      };
      // If this process was suspended, the response may have arrived. Node reads it before it calls setImmediate.
      const onTimeout = () => setImmediate(expire);
      // Keep the process alive while it waits for a response, but not for an idle session.
      if (this.#pending.size === 0) this.#transport.ref();
      this.#pending.set(id, { resolve, reject, timer: setTimeout(onTimeout, timeout + RESPONSE_MARGIN) });
      this.#transport.output.write(line);
    });
  }

  /** Sends pings from the event loop. If the event loop is blocked, the process loses its partitions. */
  keepAlive(sessionTimeout) {
    const ping = () => this.request('ping', {}, sessionTimeout).catch(() => {}); // The next call opens a new connection.
    this.#pings = setInterval(ping, sessionTimeout / 4);
    this.#pings.unref();
  }

  close() {
    clearInterval(this.#pings);
    this.#transport.close();
  }

  #receive(line) {
    const { id, result, error, params } = parseLine(line);
    if (id === undefined) {
      this.#abort(params?.reason ?? `unexpected output: ${line}`);
      return;
    }
    const request = this.#remove(id);
    if (error) request?.reject(toError(error));
    else request?.resolve(result);
  }

  #abort(reason) {
    this.#fail(new TenureError('session_ended', `the session with tenure serve has ended: ${reason}`, true));
    this.#transport.kill();
  }

  /** Removes a pending request and returns it. */
  #remove(id) {
    const request = this.#pending.get(id);
    if (!request) return undefined;
    clearTimeout(request.timer);
    this.#pending.delete(id);
    if (this.#pending.size === 0) this.#transport.unref();
    return request;
  }

  #fail(error) {
    clearInterval(this.#pings);
    this.error ??= error;
    for (const id of [...this.#pending.keys()]) this.#remove(id).reject(this.error);
  }
}

/** Returns a key that identifies a partition among all groups. */
export const partitionKey = (o) =>
  JSON.stringify([o.fully_qualified_namespace, o.eventhub_name, o.consumer_group, o.partition_id]);

export class Session {
  #options;
  #connection;
  #connecting;
  #claims;
  #previous; // the latest session's id, by which the next one recognizes this process's checkpoints
  #closed = false;

  /**
   * @param {Map} claims this process's latest claims, by partitionKey. The service claims them again in a new session if
   * the partitions still belong to this process or are unowned
   */
  constructor(options, claims) {
    this.#options = options;
    this.#claims = claims;
  }

  /** Calls a method. With retry, retries if the connection breaks. */
  async call(method, params, { retry, timeout = this.#options.timeout } = {}) {
    const deadline = now() + timeout;
    for (;;) {
      const connection = await this.#connect(deadline);
      const remaining = Math.max(deadline - now(), 1);
      try {
        return await connection.request(method, { ...params, timeout_ms: remaining }, remaining);
      } catch (error) {
        if (!retry || error !== connection.error || !error.transient || now() >= deadline) throw error;
      }
    }
  }

  /** Releases all partitions, and stops the service if this session started it. */
  async close() {
    this.#closed = true;
    await this.#connecting?.catch(() => {}); // The callers that wait for the connection get the error.
    const connection = this.#connection;
    if (!connection || connection.error) return;
    await connection.request('goodbye', {}, this.#options.timeout).catch(() => {}); // The session ends either way.
    connection.close();
  }

  async #connect(deadline) {
    for (let delay = MIN_DELAY; ; delay = Math.min(2 * delay, MAX_DELAY)) {
      if (this.#closed) throw new TenureError('session_ended', 'the store has been closed', false);
      if (this.#connection && !this.#connection.error) return this.#connection;
      this.#connecting ??= this.#open().finally(() => (this.#connecting = undefined));
      try {
        return await withDeadline(this.#connecting, deadline);
      } catch (error) {
        // With too little time for another attempt, this error is more helpful than a timeout.
        if (!error.transient || now() + Math.max(delay, this.#options.timeout / 4) >= deadline) throw error;
      }
      await new Promise((resolve) => setTimeout(resolve, delay));
    }
  }

  async #open() {
    const { timeout, sessionTimeout, namespace, token } = this.#options;
    const transport = await (this.#options.address ? connectToService(this.#options) : startService(this.#options));
    const connection = new Connection(transport);
    try {
      const { session, session_timeout_ms: granted } = await connection.request(
        'hello',
        {
          protocol: PROTOCOL,
          client: { language: 'JavaScript', version: VERSION, host: hostname(), process_id: process.pid },
          session_timeout_ms: sessionTimeout,
          timeout_ms: timeout,
          needs_offset: true, // The SDK ignores sequence numbers when it starts.
          ...(this.#previous && { previous_session: this.#previous }),
          ...(namespace && { namespace }),
          ...(token && { token: typeof token === 'function' ? await token() : token }),
        },
        timeout,
      );
      connection.keepAlive(granted);
      if (this.#claims.size > 0) {
        const previous = { ownerships: [...this.#claims.values()], timeout_ms: timeout };
        const { ownerships } = await connection.request('resume_ownership', previous, timeout);
        for (const o of ownerships) this.#claims.set(partitionKey(o), o);
      }
      this.#previous = session;
    } catch (error) {
      connection.close();
      throw error;
    }
    this.#connection = connection;
    return connection;
  }
}

/** Waits for a promise until a deadline. */
function withDeadline(promise, deadline) {
  return new Promise((resolve, reject) => {
    const expire = () => reject(new TenureError('unavailable', 'tenure serve is not ready yet', true));
    const timer = setTimeout(expire, Math.max(deadline - now(), 0));
    promise.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

/** Starts a service for this process. */
function startService({ command, args, timeout }) {
  // Shorter than the call timeout, so that the service can report why etcd is unavailable.
  const dialTimeout = ['--dial-timeout', `${Math.round(timeout * 0.8)}ms`];
  // A separate process group does not get Ctrl-C from the terminal. This process may still write checkpoints after it.
  const child = spawn(command, ['serve', ...dialTimeout, ...args], { stdio: 'pipe', detached: true, windowsHide: true });
  let stderr = '';
  child.stderr.setEncoding('utf8').on('data', (text) => {
    process.stderr.write(text);
    stderr = (stderr + text).slice(-MAX_STDERR);
  });
  child.stdin.on('error', () => {}); // The exit status is more informative.
  const parts = [child, child.stdin, child.stdout, child.stderr];
  const closed = new Promise((resolve) => {
    child.on('error', (error) => {
      resolve(new TenureError('no_service', `cannot start tenure serve: ${error.message}`, false));
    });
    child.on('close', (status, signal) => {
      const isUsageError = status === 2; // a wrong flag, or a version of tenure without this command
      const reason = stderr.trim() || signal || `status ${status}`;
      resolve(new TenureError(isUsageError ? 'no_service' : 'session_ended', `tenure serve exited: ${reason}`, !isUsageError));
    });
  });
  return {
    input: child.stdout,
    output: child.stdin,
    closed,
    ref: () => parts.forEach((part) => part.ref()),
    unref: () => parts.forEach((part) => part.unref()),
    close: () => child.stdin.end(),
    kill: () => {
      child.stdin.destroy(); // If the command is a script, this stops the service that it started.
      child.kill('SIGKILL');
    },
  };
}

/** Connects to a running service. */
function connectToService({ address, tls }) {
  const target = parseAddress(address);
  const socket = tls
    ? connectTLS({ ...target, servername: target.host && !isIP(target.host) ? target.host : '', ...tls })
    : connectSocket(target);
  socket.setNoDelay?.(true);
  let reason = 'closed by the service';
  socket.on('error', (error) => (reason = error.message));
  const closed = new Promise((resolve) => {
    socket.on('close', () =>
      resolve(new TenureError('session_ended', `the connection to tenure serve at ${address} has ended: ${reason}`, true)),
    );
  });
  return {
    input: socket,
    output: socket,
    closed,
    ref: () => socket.ref(),
    unref: () => socket.unref(),
    close: () => socket.end(),
    kill: () => socket.destroy(),
  };
}

function parseAddress(address) {
  // An abstract socket has no permissions, so any local user could listen on it.
  const [, path] = /^unix:([^@\0].*)$/s.exec(address) ?? [];
  if (path) return { path };
  const match = /^(?:\[(.+)\]|([^:]+)):(\d+)$/.exec(address);
  // The error omits the address, which may be a misplaced secret.
  if (!match) throw new TenureError('invalid_params', 'the address must be HOST:PORT, or unix:PATH with the path of a file', false);
  return { host: match[1] ?? match[2], port: Number(match[3]) };
}

function parseLine(line) {
  try {
    return JSON.parse(line) ?? {};
  } catch {
    return {}; // from another program, such as a script that starts the service
  }
}
