// This program campaigns with etcd3, and campaigns again after an error, as the library's documentation shows.
const { Etcd3 } = require('etcd3');

const TTL_S = 10;
const election = new Etcd3({ hosts: process.env.DETCD_ENDPOINTS.split(',') }).election('leader', TTL_S);

function campaign() {
  const attempt = election.campaign(process.env.DETCD_NAME);
  let hasFailed = false;
  attempt.on('elected', () => console.log(hasFailed ? '@detcd fail a failed campaign is elected' : 'elected'));
  attempt.on('error', (error) => {
    console.log(error.message);
    if (!hasFailed) setTimeout(campaign, 1000);
    hasFailed = true;
  });
}

campaign();
