// Calls every method of react-admin's ra-data-json-server. test_later_clients.py runs this, and reads the requests.
const assert = require('node:assert/strict');
const {fetchUtils} = require('ra-core');
const provider = require('ra-data-json-server');

const url = process.env.AGENT_URL, user = {authenticated: true, token: `Bearer ${process.env.AGENT_TOKEN}`};
const api = provider(`${url}/v1`, (address, options) => {
  console.log(options.method ?? 'GET', address.slice(url.length));
  return fetchUtils.fetchJson(address, {...options, user});
});
const job = {schedule: '@manually', command: 'true'};
const page = {pagination: {page: 1, perPage: 1}, sort: {field: 'id', order: 'DESC'}, filter: {}};
const ids = answer => [answer.data.map(one => one.id), answer.total];

(async () => {
  for (const name of ['a', 'b']) assert.equal((await api.create('jobs', {data: {...job, name}})).data.id, name);
  assert.deepEqual(ids(await api.getList('jobs', page)), [['b'], 2]);
  assert.deepEqual(ids(await api.getList('jobs', {...page, filter: {q: 'a', disabled: false}})), [['a'], 1]);
  assert.deepEqual(ids(await api.getMany('jobs', {ids: ['a', 'b']}))[0], ['a', 'b']);
  assert.deepEqual(ids(await api.getManyReference('jobs/a/executions', {...page, target: 'job', id: 'a'})), [[], 0]);
  assert.equal((await api.getList('members', page)).total, 1);
  assert.equal((await api.getList('busy', page)).total, 0);

  const {data} = await api.getOne('jobs', {id: 'a'});
  assert.equal((await api.update('jobs', {id: 'a', data: {...data, command: 'false'}})).data.command, 'false');
  assert.deepEqual((await api.updateMany('jobs', {ids: ['b'], data: job})).data, ['b']);
  assert.equal((await api.delete('jobs', {id: 'a'})).data.id, 'a');
  assert.deepEqual((await api.deleteMany('jobs', {ids: ['b']})).data, ['b']);
  await assert.rejects(api.getOne('jobs', {id: 'a'}), {status: 404, message: /job/});
})();
