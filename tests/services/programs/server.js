// A web server on Node's `cluster`. A request for /slow lasts until the file `finish` exists.
// As is usual, only the primary handles SIGTERM, and only once: a second one kills it.
'use strict';

const cluster = require('node:cluster');
const fs = require('node:fs');
const http = require('node:http');
const { setTimeout: sleep } = require('node:timers/promises');

// Each worker reads this once, so a new version in an answer shows a reload.
const VERSION = fs.readFileSync('version');

/**
 * @param {http.IncomingMessage} request
 * @param {http.ServerResponse} response
 * @returns {Promise<void>}
 */
async function answer(request, response) {
  if (request.url === '/slow') {
    fs.writeFileSync('began', '');
    while (!fs.existsSync('finish')) {
      await sleep(50);
    }
  }
  response.end(VERSION);
}

if (cluster.isPrimary) {
  fs.writeFileSync('server.pid', `${process.pid}\n`);
  let worker = cluster.fork();
  process.on('SIGHUP', () => {
    const previous = worker;
    worker = cluster.fork();
    worker.once('listening', () => previous.disconnect());
  });
  process.once('SIGTERM', () => cluster.disconnect());
} else {
  http.createServer(answer).listen(8080, process.argv[2]);
}
